//! Matches a role's steps and children with those that a rollback has displaced, and records the calls that one may displace.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Attempt, ChildRequest, FiredTimer, Record, StepOutcome, Verdict};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::rollback::effects::{Call, Consent, Displaced};
use rekindle_statemachine::apps::rollback::rewind::Rewind;
use rekindle_statemachine::apps::rollback::{Change, Rollbacks};
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::printable::excerpt;
use rekindle_wire::frames::FromWorker;

use super::instance::Step;
use super::requests::shortened;
use crate::journal::{Env, Reporter, Track, digest};

/// The maximum length of a call's arguments in the reason for a pause.
const SHOWN_BYTES: usize = 256;

/// The decision on a requested attempt of a step.
pub(crate) enum Admission {
    /// Run the attempt. `was_open` is set if it began before a rollback and has no outcome.
    Run { execution: String, was_open: bool },
    /// The attempt already has an outcome. The change is recorded after the event, so that a large value is never left unreferenced.
    Answer(Box<StepOutcome>, Option<Change>),
    /// The session pauses.
    Blocked,
}

#[derive(Debug)]
pub(crate) struct CallLog {
    /// The state that the state machine will have once the queued records are applied, apart from outputs and checkpoints.
    pub(crate) state: Rollbacks,
    /// Why the session has to pause.
    pub(crate) pause: Option<String>,
    /// The keys of children that earlier assignments have requested.
    pub(crate) requested: BTreeSet<(RoleId, String)>,
    /// The ids of the children that roles have replaced after a rollback.
    dropped_children: Vec<String>,
    /// The number of step outcomes so far.
    outcomes: u64,
    /// The number of the last rewind that was requested.
    last_request: u64,
}

impl CallLog {
    pub(crate) fn new(state: Rollbacks, requested: BTreeSet<(RoleId, String)>, outcomes: u64) -> Self {
        let last_request = state.request.as_ref().map_or(0, |rewind| rewind.number);
        CallLog { state, pause: None, requested, dropped_children: Vec::new(), outcomes, last_request }
    }

    /// Takes the pending rewind from a repeated assignment.
    pub(crate) fn request(&mut self, rewind: Rewind) {
        if rewind.number > self.last_request {
            (self.last_request, self.state.request) = (rewind.number, Some(rewind));
        }
    }

    /// Whether the session has to move to another revision before its rewind.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        self.state.request.as_ref().is_some_and(|rewind| rewind.upgrade.is_some())
    }

    /// The number of an external role's current question, if it has one. Withdrawn questions count too.
    pub(crate) fn question_number(&self, track: &Track) -> u64 {
        track.progress.received.sum() + self.state.effects_of(track.role).map_or(0, |it| it.withdrawn_questions)
    }

    /// Applies a change, and queues its record.
    pub(crate) fn change(&mut self, change: Change, reporter: &mut Reporter) {
        self.state.apply(&change);
        reporter.push(Record::Rollback(Box::new(change)));
    }

    /// Counts a step outcome, and returns its `order`.
    pub(super) fn next_order(&mut self) -> u64 {
        self.outcomes += 1;
        self.outcomes
    }

    pub(super) fn admit(&mut self, track: &Track, step: &Step, env: &Env, reporter: &mut Reporter) -> Admission {
        let (role, key, state) = (track.role, step.attempt.step(), &self.state);
        if step.compensates.is_some_and(|order| order <= state.inherited) {
            let text = format!("`{}` is skipped, because the step is one of the fork's original", step.attempt.name);
            reporter.log(role, "info", text, env);
            return Admission::Answer(Box::new(skipped(&step.attempt, env)), None);
        }
        let effects = state.effects_of(role);
        let current = || effects.map(|it| it.execution.clone()).unwrap_or_default();
        let displaced = effects.and_then(|it| it.displaced.get(key)).cloned();
        if displaced.is_none() {
            let known = effects.and_then(|it| it.calls.get(key)).map(|call| call.execution.clone());
            if known.is_some() || !env.has_extensions || !(step.begin || track.is_exposed) {
                return Admission::Run { execution: known.unwrap_or_else(current), was_open: false };
            }
        }
        let mut call = describe(track, step, current());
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
                        Some(change),
                    );
                }
                was_open = earlier.open.as_ref() == Some(&step.attempt.key);
            }
            // It may be the same call, so its idempotency key has to stay.
            Some(earlier) if call.is_idempotent && !earlier.is_discarded && !is_comparable(&earlier.call, &call) => {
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
        Admission::Run { execution, was_open }
    }

    /// Gives a step a new idempotency key once its late success is compensated. If it ran again under the old one, after `resume` or a
    /// rollback, the external system would answer with the effect that no longer exists.
    pub(crate) fn note_undone(&mut self, role: RoleId, header: &FromWorker, reporter: &mut Reporter) {
        let FromWorker::Log { undone: Some(key), .. } = header else { return };
        let Some(effects) = self.state.effects_of(role) else { return };
        let change = match effects.calls.get(key) {
            Some(call) => {
                let call = Call { execution: format!("{}+", call.execution), ..call.clone() };
                Change::Call { role, key: key.clone(), attempt: String::new(), call }
            }
            None if effects.displaced.contains_key(key) => Change::Forget { role, key: key.clone() },
            None => return,
        };
        self.change(change, reporter);
        reporter.flush();
    }

    /// Records the request for a child under `key`, and gives it its id. A displaced child with another input is cancelled.
    pub(super) fn admit_child(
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
        let described = Payload::json(format!("{} {:?} {}", request.app, request.sizes, digest(&request.input, true)));
        let (arguments, position) = (Some(digest(&described, true)), track.progress.position);
        let mut call = Call { name: request.id.0.clone(), arguments, position, is_child: true, ..Call::default() };
        match effects.and_then(|it| Some((it.displaced.get(key)?.call.clone(), it.execution.clone()))) {
            Some((earlier, _)) if earlier.arguments == arguments => call.name = earlier.name,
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
    pub(super) fn is_of_dropped_child(&self, timer: &FiredTimer) -> bool {
        let id = timer.outcome.as_ref().map(|outcome| &outcome.id.0);
        let is_its = |dropped: &String| {
            id.and_then(|id| id.strip_prefix(dropped)).is_some_and(|it| it.is_empty() || it.starts_with('@'))
        };
        self.dropped_children.iter().any(is_its)
    }

    /// Whether the role has requested a step or a child since this position.
    pub(crate) fn has_unsaved_calls(&self, role: RoleId, since: u64) -> bool {
        self.state.effects_of(role).is_some_and(|it| it.calls.values().any(|call| call.position >= since))
    }
}

fn describe(track: &Track, step: &Step, execution: String) -> Call {
    let info = step.call.as_ref();
    Call {
        name: step.attempt.name.clone(),
        arguments: info.and_then(|it| Some(digest(&Payload::json(it.digest.clone()?), true))),
        shown: excerpt(&step.shown, SHOWN_BYTES),
        position: track.progress.position,
        execution,
        is_child: false,
        is_idempotent: info.map_or(!step.begin, |it| it.idempotent),
        has_compensation: info.map_or(step.begin && step.grace_ms.is_none(), |it| it.compensable),
        compensates: step.compensates,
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

fn skipped(attempt: &Attempt, env: &Env) -> StepOutcome {
    let (attempt, value, error) = (attempt.clone(), Payload::default(), String::new());
    StepOutcome { attempt, verdict: Verdict::Ok, value, error, order: 0, time: env.now }
}

fn conflict(role: RoleId, (earlier, call): (&Call, &Call), env: &Env) -> String {
    let show = |call: &Call| format!("`{}{}`", excerpt(&call.name, limits::NAME_BYTES), call.shown);
    let before = if earlier.has_compensation { "was interrupted" } else { "has no compensation" };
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
