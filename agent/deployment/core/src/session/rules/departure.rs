//! Decides when a role that is to move asks to leave its agent: at a position where it would resume after a failure.
//!
//! It does no event from then on, and continues here if no other agent can take it.

use std::time::{Duration, Instant};

use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::AgentReport;
use rekindle_wire::json_lines::WorkerLine;

use super::Scope;
use crate::role::{Departure, Migration, Role, Stage, Wait};
use crate::session::effects::ReplyHandling;

/// A role that has waited this long for a message in the middle of its round leaves from there, if its mode allows that.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a role that could leave from anywhere waits for its worker to reach a border.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the role does no more here for now, because it is about to leave.
pub(in crate::session) fn leaves(scope: &mut Scope, is_to_leave: bool, now: Instant) -> bool {
    let (stateless, is_external) = (scope.has_no_state(), scope.config.is_external(scope.id));
    let fresh = scope.config.role(scope.id).is_some_and(|spec| spec.fresh_at_borders);
    let role = &mut *scope.role;
    if !is_to_leave {
        role.migration = Migration::default();
        return false;
    }
    if role.departure == Departure::Asked {
        return true;
    }
    let position = role.monitor.position();
    // A running step finishes first.
    let stays = !role.may_start_to_leave() || role.steps.are_busy();
    if stays || role.held || role.replay.is_some() || role.stage != Stage::Alive || role.monitor.is_final() {
        return false;
    }
    let is_late = now >= *role.migration.since.get_or_insert(now) + IDLE_TIMEOUT;
    let is_halted = role.migration.halted_at == Some(position);
    role.migration.retry_at = Some(now + BLOCKED_TIMEOUT);
    if !(is_external || is_halted || is_idle(role, stateless, is_late, now)) {
        return false;
    }
    // A halted worker of mode `replay` leaves from its new checkpoint too, so that it replays nothing.
    let mode = if is_halted && !is_late { Mode::Checkpoint } else { role.mode };
    let can_leave_here = match mode {
        Mode::Replay | Mode::Stateless => true,
        Mode::Checkpoint | Mode::Restart if position == 0 && !is_halted => true,
        Mode::Checkpoint if is_halted && !role.migration.has_saved => false,
        Mode::Checkpoint if fresh && role.monitor.is_at_border() => true,
        // Its state is being stored: it goes from there.
        Mode::Checkpoint if role.checkpoints.last() == Some(position) && !role.checkpoints.cluster_is_full() => {
            // It waits only for the checkpoint, so it counts as neither deadlocked nor stalled.
            if matches!(role.wait, None | Some(Wait::Message | Wait::Capacity)) {
                role.wait = Some(Wait::Stored);
            }
            return true;
        }
        Mode::Checkpoint => role.checkpoints.pending() == 0 && role.checkpoints.known() == position,
        Mode::Restart => false,
    };
    if !can_leave_here {
        return false;
    }
    (role.departure, role.held) = (Departure::Asked, true);
    let history = role.monitor.history().clone();
    scope.report(ReplyHandling::ToLeave, |session, generation, role, incarnation| AgentReport::LeaveRole {
        session,
        generation,
        role,
        incarnation,
        history,
    });
    true
}

/// Whether a worker that was not halted can be stopped now without repeating or skipping work. `is_late`: the role has been due to
/// leave for long, so that replaying a round is better than waiting.
fn is_idle(role: &Role, stateless: bool, is_late: bool, now: Instant) -> bool {
    let front = role.lines.front().map(|(line, _)| line);
    if role.asked_at.is_none() {
        // It cannot be halted at a border.
        return !stateless || is_late || role.has_caught_up();
    }
    match front {
        Some(WorkerLine::Border) => stateless,
        _ if role.wait == Some(Wait::Message) && now >= role.waits_since + BLOCKED_TIMEOUT => true,
        _ if !is_late => false,
        _ if stateless => role.mode != Mode::Checkpoint && role.has_caught_up(),
        _ => role.mode == Mode::Replay,
    }
}
