//! Moves an instance to another process at its next checkpoint. That is not a failure, and repeats no work.

use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::{Restart, RestartKind};

use crate::interactions::Relocation;
use crate::journal::{Env, Reporter, Track};
use crate::supervisor::checkpoints::checkpointer::{FIRST_CHECKPOINT_TIMEOUT_MS, saves};
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::{Lifecycle, NEVER, Role, Slot, Stores};

/// The time until which an agent that began draining at `since` waits for the role's checkpoint.
pub(super) fn deadline(track: &Track, env: &Env, since: EntryTime) -> EntryTime {
    let timeout_ms = if saves(track, env) { env.spec.abort_timeout_ms } else { FIRST_CHECKPOINT_TIMEOUT_MS };
    EntryTime(since.0.saturating_add(timeout_ms))
}

/// Whether the instance may leave its process: it has stopped and its checkpoint is committed or stuck, or its agent is draining and need
/// not wait any longer.
pub(super) fn may_leave(slot: &Slot, now: EntryTime) -> bool {
    let Some(instance) = slot.role.as_ref().map(|role| &role.instance) else { return false };
    let is_saved = slot.candidate.as_ref().is_none_or(|candidate| candidate.is_stuck(now));
    let waits = instance.is_idle() || instance.held || instance.has_returned;
    (instance.has_stopped() && is_saved && !instance.held)
        || instance.evacuation_deadline().is_some_and(|deadline| waits || deadline <= now)
}

/// Ends an instance that may leave.
pub(super) fn complete(slot: &mut Slot, env: &Env, Stores { reporter, calls, .. }: &mut Stores) {
    let may_leave = may_leave(slot, env.now);
    let Some(role) = slot.role.as_mut().filter(|role| role.lifecycle == Lifecycle::Running) else { return };
    let (instance, is_stopping) = (&mut role.instance, env.stop.is_some());
    // In edition 3, the stop has to arrive at a call for which a replay waits too.
    let is_cancelled_here = is_stopping && !calls.state.edition_rules(slot.track.role).settles_calls;
    if is_cancelled_here && instance.has_stopped() && instance.evacuation_deadline().is_none() {
        instance.relocation = None;
    }
    let must_leave = is_stopping && instance.evacuation_deadline().is_some();
    if let Some(Relocation { restart, .. }) = instance.relocation.take_if(|_| may_leave || must_leave) {
        replace(role, &slot.track, env, reporter, restart);
    }
}

/// The reason that the next instance gets for a restart that an operator has requested.
pub(super) fn requested() -> Restart {
    Restart::new(RestartKind::Rejuvenation, "a client asked for a restart")
}

/// Ends the instance of a nondeterministic role for a requested restart, if that rolls nothing back.
///
/// A session that is about to leave its agent gets new instances anyway.
pub(super) fn restart_at_checkpoint(slot: &mut Slot, env: &Env, stores: &mut Stores) {
    let is_due = slot.role.as_ref().is_some_and(|role| role.instance.awaits_restart && !role.has_returned())
        && env.stop.is_none()
        && env.borders.is_empty()
        && !stores.checkpointer.is_leaving
        && stable_line::is_at_checkpoint(slot, &stores.calls);
    if let Some(role) = slot.role.as_mut().filter(|role| is_due && role.lifecycle == Lifecycle::Running) {
        role.instance.held = false;
        replace(role, &slot.track, env, &mut stores.reporter, requested());
    }
}

fn replace(role: &mut Role, track: &Track, env: &Env, reporter: &mut Reporter, restart: Restart) {
    reporter.log(track.role, "info", format!("moves to a new process: {}", restart.cause), env);
    role.restart = Some(restart);
    role.restart_at(if track.was_ended() && env.stop.is_none() { NEVER } else { env.now });
}
