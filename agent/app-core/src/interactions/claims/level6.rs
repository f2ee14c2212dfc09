//! The rule of release 0.3.0 for reusing outcomes after a rollback: a repeated step or child session is recognised only by its key in the
//! journal, and not by its arguments.
//!
//! A session that was assigned at feature level 6 needs it, because the nodes of that level cannot apply the newer decisions.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{ChildRequest, FiredTimer, StepOutcome, Verdict};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::rollback::Change;
use rekindle_statemachine::apps::rollback::effects::{Call, Consent, Displaced};
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable::excerpt;

use crate::interactions::instance::Step;
use crate::interactions::ledger::call_log::{Admission, CallLog};
use crate::interactions::ledger::describe;
use crate::interactions::requests::shortened;
use crate::journal::{Env, Reporter, Track};

impl CallLog {
    pub(crate) fn admit_by_key(&mut self, track: &Track, step: &Step, env: &Env, reporter: &mut Reporter) -> Admission {
        let (role, key, state) = (track.role, step.attempt.step(), &self.state);
        let effects = state.effects_of(role);
        let current = || effects.map(|it| it.execution.clone()).unwrap_or_default();
        let displaced = effects.and_then(|it| it.displaced.get(key)).cloned();
        if displaced.is_none() {
            let known = effects.and_then(|it| it.calls.get(key)).map(|call| call.execution.clone());
            if known.is_some() || !env.rules.extensions || !(step.begin || track.is_exposed) {
                return Admission::Run { execution: known.unwrap_or_else(current), key: None, was_open: false };
            }
        }
        let mut call = describe::released_step(track, step, current());
        let note = |call, attempt: &str| Change::Call { role, key: key.to_owned(), attempt: attempt.to_owned(), call };
        let mut was_open = false;
        match displaced {
            Some(earlier) if is_same(&earlier, &call) => {
                call.execution = earlier.call.execution;
                let own = earlier.outcomes.iter().find(|it| it.attempt.key == step.attempt.key);
                if let Some(outcome) = own.or(earlier.outcomes.last().filter(|it| it.verdict == Verdict::Ok)) {
                    let change = note(call, &outcome.attempt.key);
                    return Admission::Answer(
                        Box::new(StepOutcome { attempt: step.attempt.clone(), ..outcome.clone() }),
                        Some(Box::new(change)),
                    );
                }
                was_open = earlier.open.as_ref() == Some(&step.attempt.key);
            }
            // It may be the same call, so its idempotency key has to stay.
            Some(earlier) if call.is_idempotent() && !earlier.is_discarded && !is_comparable(&earlier.call, &call) => {
                call.execution = earlier.call.execution;
            }
            Some(earlier) if earlier.has_effect() && !earlier.is_discarded && earlier.consent != Consent::Given => {
                self.pause = Some(conflict(role, (&earlier.call, &call), env));
                self.change(Change::Blocked { role, key: key.to_owned() }, reporter);
                return Admission::Blocked;
            }
            Some(earlier) => {
                earlier.outcomes.iter().for_each(|it| reporter.stream(role, &it.attempt.key, 0, None, env));
            }
            None => {}
        }
        let execution = call.execution.clone();
        self.change(note(call, &step.attempt.key), reporter);
        Admission::Run { execution, key: None, was_open }
    }

    /// Records the request for a child under `key`, and gives it its id. A displaced child with another input is cancelled.
    pub(crate) fn admit_child_by_key(
        &mut self,
        track: &Track,
        key: &str,
        request: &mut ChildRequest,
        reporter: &mut Reporter,
    ) {
        let (role, effects) = (track.role, self.state.effects_of(track.role));
        if let Some(call) = effects.and_then(|it| it.calls.get(key)) {
            request.id = SessionId(call.name.clone());
            return;
        }
        let mut call = describe::released_child(track, request);
        match effects.and_then(|it| Some((it.displaced.get(key)?.call.clone(), it.execution.clone()))) {
            Some((earlier, _)) if earlier.arguments == call.arguments => call.name = earlier.name,
            Some((earlier, execution)) => {
                call.name = shortened(format!("{}~r{execution}", request.id)).0;
                self.change(Change::DropChild { role, key: key.to_owned() }, reporter);
                self.dropped_children.push(earlier.name);
            }
            None => {}
        }
        request.id = SessionId(call.name.clone());
        self.change(Change::Call { role, key: key.to_owned(), attempt: String::new(), call }, reporter);
    }

    /// Whether this notice is about a child that the role has replaced. Such notices arrive until the state machine applies the replacement.
    pub(crate) fn is_of_dropped_child(&self, timer: &FiredTimer) -> bool {
        let id = timer.outcome.as_ref().map(|outcome| &outcome.id.0);
        let is_its = |dropped: &String| {
            id.and_then(|id| id.strip_prefix(dropped)).is_some_and(|it| it.is_empty() || it.starts_with('@'))
        };
        self.dropped_children.iter().any(is_its)
    }
}

fn is_comparable(earlier: &Call, call: &Call) -> bool {
    earlier.arguments.is_some() && call.arguments.is_some()
}

fn is_same(earlier: &Displaced, call: &Call) -> bool {
    !earlier.is_discarded
        && call.arguments.is_some()
        && (&earlier.call.name, earlier.call.arguments) == (&call.name, call.arguments)
}

fn conflict(role: RoleId, (earlier, call): (&Call, &Call), env: &Env) -> String {
    let show = |call: &Call| format!("`{}{}`", excerpt(&call.name, limits::NAME_BYTES), call.shown);
    let before = if earlier.has_compensation() { "was interrupted" } else { "has no compensation" };
    let arguments = if is_comparable(earlier, call) { "other arguments" } else { "arguments that it does not declare" };
    format!(
        "role `{}` was rolled back across step {}, which {before}, and now calls {} with {arguments}\n\
         hint: undo the first call yourself and resume the session to make the second one; to avoid this, give the step \
         `compensate=` or `idempotent=True`, or call `ctx.checkpoint` between choosing its arguments and the step",
        env.network.role_name(role),
        show(earlier),
        show(call),
    )
}
