//! Keeps a replaying role from doing anything new until its differences from the journal have been evaluated.
//!
//! A changed request takes its record at first, even if the change stops the replay. The rest of the replay has no effect, and shows
//! whether an argument or the order has changed. So a pause can name the true difference, and all of its occurrences.
//!
//! The verdict waits until the role has returned to the steps and children that had begun, and to its open waits and
//! timers that have a signature, unless it had cancelled them. A role that never blocks gets six claim timeouts for
//! that. An omitted effect is a change, and always stops edited code. An omitted wait, timer or read-only step is a
//! change if the code was edited. A step whose failure was deleted for another attempt may change without a pause,
//! because correcting its arguments is the usual repair.

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Event;

use super::monitor;
use crate::channels::request_for;
use crate::interactions::matching::{skip_check, standstill, wait_memos};
use crate::interactions::{Action, Instance, requests};
use crate::journal::{Env, Track, Violation};
use crate::supervisor::{Lifecycle, Slot, Stores};

/// A role that does not block gets so many claim timeouts to return to an effect. It may be slow, and a correct one loses nothing by that.
const REPETITION_TIMEOUTS: u64 = 6;
/// And so many to return to a wait, once it has asked for something new. The time for slow work is added.
const SKIP_TIMEOUTS: u64 = 3;

/// Whether a live instance has yet to return to an effect that had begun.
fn awaits_repetition(track: &Track, instance: &Instance, env: &Env) -> bool {
    instance.matcher.has_unrepeated()
        && track.recorded().is_none()
        && !track.was_ended()
        && env.stop.is_none()
        // An inherited instance makes its next request only after the answer that it expects.
        && instance.expects.is_none()
}

/// Whether the replay has been judged.
pub(super) fn is_complete(track: &Track, instance: &Instance, env: &Env) -> bool {
    let matcher = &instance.matcher;
    matcher.held() == 0
        && !matcher.has_changes()
        && matcher.hold_deadline().is_none()
        && !awaits_repetition(track, instance, env)
}

/// Whether a live instance may take its next action, or get answers. Reports its changes first, or fails for them.
pub(super) fn admits(
    track: &Track,
    instance: &mut Instance,
    env: &Env,
    stores: &mut Stores,
) -> Result<bool, Violation> {
    if instance.matcher.held() == 0 && instance.expects.is_none() {
        let patience_ms = env.claim_timeout_ms().saturating_mul(SKIP_TIMEOUTS);
        let patience_ms = patience_ms.saturating_add(standstill::slow_work_ms(track, env));
        skip_check::judge(
            (track, instance),
            (env, patience_ms),
            (&mut stores.reporter, &mut stores.calls),
            &stores.inbox,
        )?;
    }
    let next = instance.actions.front();
    if is_complete(track, instance, env)
        || matches!(next, Some(Action::Log { .. } | Action::Draw(_) | Action::Reading(_)))
    {
        return Ok(true);
    }
    if instance.matcher.held() > 0 {
        return Ok(false);
    }
    if awaits_repetition(track, instance, env) || instance.matcher.hold_deadline().is_some() {
        // Such an action may have preceded the request, and holds credit.
        let is_repeated = |it: &Action| matches!(it, Action::Stream(_) | Action::Note(_) | Action::Callback { .. });
        return Ok(next.is_some_and(is_repeated) && !instance.matcher.has_changes());
    }
    // Its next request may show that the order has changed.
    if next.is_none() && instance.pending() == 0 {
        return Ok(true);
    }
    if !env.cuts_replay {
        instance.matcher.check_changes()?;
    }
    instance.matcher.report_changes(track.role, env, &mut stores.reporter, &mut stores.calls);
    Ok(true)
}

/// Decides what is undecided about an instance that cannot advance, once it is blocked. Returns whether it did.
pub(super) fn settle(
    track: &Track,
    instance: &mut Instance,
    env: &Env,
    stores: &mut Stores,
) -> Result<bool, Violation> {
    let has_held = instance.matcher.held() > 0;
    let is_waiting = instance.pending() > 0 || !instance.actions.is_empty();
    if !(has_held || (is_waiting && awaits_repetition(track, instance, env))) {
        instance.matcher.deadline = None;
        return Ok(false);
    }
    // An instance that has returned, has stopped at a checkpoint, or is inherited sends no `idle`.
    let has_returned = instance.actions.iter().any(|it| matches!(it, Action::Done { .. }));
    let awaits_credit = instance.is_out_of_credit() && instance.actions.is_empty();
    let is_blocked =
        (instance.is_idle() && !awaits_credit) || has_returned || instance.has_stopped() || instance.expects.is_some();
    let matcher = &mut instance.matcher;
    let timeouts = if has_held { u64::from(!matcher.is_overdue) } else { REPETITION_TIMEOUTS };
    let deadline = EntryTime(env.now.0.saturating_add(env.claim_timeout_ms().saturating_mul(timeouts)));
    if !is_blocked && env.now < *matcher.deadline.get_or_insert(deadline) {
        return Ok(false);
    }
    matcher.is_overdue = !is_blocked;
    matcher.deadline = None;
    if has_held {
        requests::settle((track, instance), env, &stores.reporter, &mut stores.calls)?;
    } else {
        matcher.note_omissions();
    }
    Ok(true)
}

/// Follows an instance that cannot advance. Notes the waits of a live one, and stops a replay that has waited too long for its own code.
pub(super) fn watch(slot: &mut Slot, env: &Env, stores: &mut Stores) -> Result<(), Violation> {
    let Slot { track, role: Some(role), .. } = slot else { return Ok(()) };
    if role.lifecycle != Lifecycle::Running {
        return Ok(());
    }
    let (instance, Stores { reporter, calls, .. }) = (&mut role.instance, stores);
    let awaits_others = match track.recorded() {
        None => {
            if is_complete(track, instance, env) {
                wait_memos::note_unsigned(track, instance, env, reporter, calls);
                wait_memos::note_receive(track, instance, env, reporter, calls);
                wait_memos::note_permit(track, instance, env, reporter, calls);
            }
            true
        }
        Some(Event::Received { from, .. }) => request_for(&instance.receives, &env.network, *from).is_some(),
        Some(_) => false,
    };
    let awaits_agent = instance.expects.is_some()
        || instance.outbox.queued() > 0
        || instance.held
        || instance.has_stopped()
        || instance.is_out_of_credit();
    if awaits_others || awaits_agent || !instance.has_shown_edition {
        instance.standstill = None;
    } else if standstill::is_overdue(track, instance, env, reporter, calls) {
        let violation = monitor::divergence(track, instance, calls, &env.network);
        return Err(instance.matcher.differ(violation, track.progress.position));
    }
    Ok(())
}
