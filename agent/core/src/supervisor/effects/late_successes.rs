//! Handles a step that succeeds after its role has stopped waiting for it, for example after a timeout: the effect is compensated, or
//! listed for an operator.
//!
//! Only the worker that ran the step may have its compensation, so that worker is asked first. The success is stored before that, and
//! is compensated like any leftover if the worker fails.

use rekindle_model::interactions::effects::{Call, Detail, StepDetail};
use rekindle_model::interactions::ledger::{Decision, Doubt, DoubtNote, LeftoverId, interaction_id};
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_wire::outcomes::LateSuccess;

use crate::interactions::CallLog;
use crate::journal::{Env, Reporter, Ticket};
use crate::supervisor::{Slot, Stores};

/// A late success that its worker has to compensate.
#[derive(Debug)]
pub(crate) struct Held {
    leftover: LeftoverId,
    /// Part of the compensation's idempotency key.
    pub(crate) execution: String,
    /// Covers its record.
    pub(crate) ticket: Ticket,
}

/// Whether no other run of the step can have taken this effect for its own.
pub(crate) fn is_unshared(late: &LateSuccess) -> bool {
    late.abandoned || !(late.idempotent || late.has_lookup || late.keyed)
}

/// Whether the report of the attempt's timeout has yet to arrive, because its connection was lost.
pub(crate) fn is_early(slot: &Slot, late: &LateSuccess) -> bool {
    slot.role.as_ref().is_some_and(|role| role.steps.is_open(&format!("{}/{}", late.key, late.attempt)))
}

pub(crate) fn accept(slot: &Slot, env: &Env, stores: &mut Stores, late: &LateSuccess, value: Payload) -> Option<Held> {
    let Stores { calls, reporter, .. } = stores;
    let (role, key) = (slot.track.role, &late.key);
    let id = interaction_id(late.origin.as_ref().unwrap_or(key), &late.execution);
    let value = if value.check("the outcome of a step").is_ok() { value } else { Payload::default() };
    let name = truncated(late.name.clone());
    let attempt = Attempt { key: format!("{key}/{}", late.attempt), name: name.clone(), number: late.attempt };
    let order = calls.next_order();
    let outcome =
        StepOutcome { attempt, verdict: Verdict::Ok, value, error: String::new(), order, time: env.real_time() };
    let complete = |calls: &mut CallLog, id: &str, outcome, reporter: &mut Reporter| {
        if late.unkeyed {
            calls.note_unkeyed(role, id, true, env, reporter);
        }
        calls.complete(role, id, outcome, reporter);
    };
    if let Some(leftover) = calls.state.leftover(&(role, id.clone())) {
        // A cut has displaced the step, and the ledger's rules apply to it.
        if leftover.success().is_some() {
            return None;
        }
        if outcome.value.describes_undo() && leftover.needs_settling() {
            // A kept effect has followed its failure, which the role therefore has to get again. The step stays in doubt.
            let is_needed = leftover.open.is_none() && leftover.precedes(role, &calls.state.foundation());
            if leftover.is_discarded || !is_needed {
                complete(calls, &id, outcome, reporter);
            }
            return None;
        }
    }
    // A supplied result stands for this effect.
    let effects = calls.state.effects_of(role).filter(|_| calls.state.supplied(role, key, None).is_none())?;
    let is_its = |(key, call): &(&String, &Call)| call.id(key) == id;
    let runs_again = |key: &str| slot.role.as_ref().is_some_and(|role| role.steps.has_begun(key));
    let doubted = effects.doubted().find(is_its).filter(|(key, _)| !runs_again(key));
    let displaced = effects.displaced.get(&id).map(|leftover| (&leftover.key, &leftover.call));
    let is_displaced = displaced.is_some();
    let (key, call) = if let Some((key, call)) = doubted.or(displaced).or_else(|| effects.listed_doubts().find(is_its))
    {
        (key.clone(), call.clone())
    } else {
        let known = effects.calls().find(is_its);
        let outcomes = slot.track.events().iter().filter_map(Event::outcome);
        let own = outcomes.rev().find(|it| known.is_some_and(|(key, _)| it.attempt.step() == key));
        // A lookup that came too early has found nothing, and the step has failed since.
        let is_running = runs_again(known.map_or(key, |(key, _)| key));
        let was_missed = late.has_lookup && !is_running && own.is_some_and(|it| it.verdict != Verdict::Ok);
        if !(is_unshared(late) || was_missed || calls.refuted.contains(&(role, id.clone()))) {
            return None;
        }
        // The recorded outcome of a lost round is this same effect. Any other run has its own, with its own compensation.
        let execution = if late.abandoned { late.execution.clone() } else { format!("{}+{order}", late.execution) };
        let Call { shown, arguments, request, signature, .. } = known.map_or_default(|(_, call)| call.clone());
        let detail = Detail::Step(StepDetail { has_compensation: true, ..StepDetail::default() });
        let origin = late.origin.clone();
        (key.clone(), Call { name, shown, arguments, request, signature, execution, origin, ..Call::new(detail) })
    };
    let execution = call.execution.clone();
    let call = Box::new(Call { doubt: Some(Doubt::Unknown(late.attempt)), ..call });
    let id = if is_displaced { id } else { call.id(&key) };
    calls.decide(Decision::Assess { role, note: DoubtNote::Detach { key, id: id.clone(), call } }, env, reporter);
    complete(calls, &id, outcome, reporter);
    calls.held.insert((role, id.clone()));
    Some(Held { leftover: (role, id), execution, ticket: reporter.flush() })
}

/// Takes the success back from its worker, which has compensated it unless there is an `error`.
pub(crate) fn release(held: Held, error: Option<&str>, env: &Env, Stores { calls, reporter, .. }: &mut Stores) {
    calls.held.remove(&held.leftover);
    let Some(name) = calls.state.leftover(&held.leftover).map(|it| it.call.name.clone()) else { return };
    let (role, key) = held.leftover;
    if let Some(error) = error {
        let text = format!("the late success of step `{name}` is not compensated yet: {error}");
        reporter.log(role, "warning", truncated(text), env);
    } else {
        calls.change(Change::Forget { role, key }, reporter);
        reporter.log(role, "info", format!("step `{name}` was compensated"), env);
    }
    reporter.flush();
}
