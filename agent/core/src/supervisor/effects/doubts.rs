//! Hands two kinds of step to [`compensation`], to be undone although no rollback has removed them: those of a failing or cancelled session
//! that may have acted without reporting a success, and those that succeeded too late for their caller and that their worker could not
//! compensate.
//!
//! Settling runs an idempotent step again, at most three times and for at most 30 s beyond its timeout. A run that is
//! still going then is the last, and the step stays in doubt. A step that has only raised errors is never a pivot, and
//! causes no pause: an equal call retries it under its key, and without one it is listed. The attempts that a step
//! which is not idempotent has used before a rollback still count against its `retry`.

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, DoubtNote};
use rekindle_model::journal::{Checkpoint, Event, Progress, Verdict};
use rekindle_model::values::payload::Payload;

use super::compensation;
use crate::interactions::CallLog;
use crate::journal::{Env, Track};
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::{Lifecycle, Slot, Stores, coded_roles};

pub(crate) fn advance(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    if env.stop.is_some() && !compensation::is_pending(&stores.calls) {
        for role in slots.iter_mut().filter_map(|slot| slot.role.as_mut()) {
            if role.has_finished && matches!(role.lifecycle, Lifecycle::Absent(_)) {
                role.lifecycle = Lifecycle::Finished;
            }
        }
        // A cleanup may add doubts, and a step must not be finished after those before it were compensated.
        if coded_roles(slots).all(|role| role.lifecycle == Lifecycle::Finished || role.compensation_order().is_some()) {
            detach(slots, env, stores);
        }
    }
    let Stores { calls, reporter, .. } = stores;
    let free: Vec<_> = calls.index().detached.iter().filter(|id| !calls.held.contains(id)).cloned().collect();
    if !free.is_empty() {
        calls.decide(Decision::Accept(free), env, reporter);
    }
}

/// Turns the steps that can be settled into leftovers. Their roles' instances are replaced for that.
fn detach(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    let mut has_returns = false;
    for Slot { track, role, .. } in slots.iter_mut() {
        let (Some(role), Some(effects)) = (role, stores.calls.state.effects_of(track.role)) else { continue };
        let doubted = effects.doubted().filter(|(_, call)| call.can_be_settled());
        let notes: Vec<_> = doubted
            .map(|(key, call)| DoubtNote::Detach { key: key.clone(), id: call.id(key), call: Box::new(call.clone()) })
            .collect();
        if notes.is_empty() {
            continue;
        }
        if role.lifecycle == Lifecycle::Finished {
            role.has_finished = true;
            role.has_run = false;
        } else if track.is_nondeterministic() && !track.is_retired() {
            if !can_adopt_compensations(track, &stores.calls) {
                // Only this instance has the role's compensations, so they go first.
                continue;
            }
            // The end of its cleanup counts as its return, so that the next instance needs no rollback.
            let progress = Progress { down: true, ..track.progress.clone() };
            stores.checkpointer.keep_tentative(track, Checkpoint { progress, state: Payload::default() });
            has_returns = true;
        }
        for note in notes {
            stores.calls.decide(Decision::Assess { role: track.role, note }, env, &mut stores.reporter);
        }
    }
    if has_returns {
        stable_line::commit(slots, env, stores, true);
    }
}

/// Whether an instance that does not call the role's function could run all its compensations.
pub(crate) fn can_adopt_compensations(track: &Track, calls: &CallLog) -> bool {
    let mut successes = track.events().iter().filter_map(Event::outcome).filter(|it| it.verdict == Verdict::Ok);
    let has_compensation = |key: &str| calls.call(track.role, key).is_some_and(Call::has_compensation);
    track.has_compensations() && successes.all(|it| it.value.describes_undo() || !has_compensation(it.attempt.step()))
}
