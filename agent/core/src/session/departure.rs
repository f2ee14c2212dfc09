//! Brings the roles of a session to their checkpoints before a draining agent releases it, so that the move repeats no work.
//!
//! No new step starts in the meantime, and the session leaves at a deadline whatever its roles do.

use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::{Restart, RestartKind};

use super::relocation;
use crate::interactions::Relocation;
use crate::journal::Env;
use crate::supervisor::checkpoints::checkpointer::saves;
use crate::supervisor::{Lifecycle, Slot, Stores};

/// The maximum number of extra rounds that stopped roles run, for peers that need their messages to reach a checkpoint.
const MAX_EXTRA_ROUNDS: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Departure {
    since: Option<EntryTime>,
    extra_rounds: u8,
}

impl Departure {
    /// Asks each running instance to stop at its next checkpoint.
    pub(super) fn request_checkpoints(&mut self, slots: &mut [Slot], env: &Env) {
        let since = *self.since.get_or_insert(env.now);
        for Slot { track, role, .. } in slots {
            let Some(role) = role.as_mut().filter(|role| role.lifecycle == Lifecycle::Running) else { continue };
            let deadline = relocation::deadline(track, env, since);
            let restart = || Restart::new(RestartKind::Agent, "its agent is draining");
            role.instance.evacuate(|| Relocation::new(restart()), deadline);
        }
    }

    /// Whether the session can leave now. Otherwise it may restart the roles that have stopped.
    pub(super) fn is_ready(&mut self, slots: &mut [Slot], env: &Env, stores: &mut Stores) -> bool {
        if env.stop.is_some() {
            return true;
        }
        let is_settled = |slot: &Slot| {
            slot.role.as_ref().is_none_or(|role| match role.lifecycle {
                Lifecycle::Running => role.has_returned() || relocation::may_leave(slot, env.now),
                Lifecycle::Absent(_) | Lifecycle::Finished => true,
                Lifecycle::Draining(at) | Lifecycle::Aborting(at) => at > env.now,
            })
        };
        if !slots.iter().all(is_settled) {
            return false;
        }
        let has_unsaved_work = |slot: &Slot| {
            !slot.has_stopped()
                && slot.track.len() > 0
                && slot.role.as_ref().is_some_and(|role| role.instance.only_receives())
                && saves(&slot.track, env)
        };
        if self.extra_rounds == MAX_EXTRA_ROUNDS
            || !slots.iter().any(Slot::has_stopped)
            || !slots.iter().any(has_unsaved_work)
        {
            return true;
        }
        self.extra_rounds += 1;
        for slot in slots.iter_mut().filter(|slot| slot.has_stopped()) {
            relocation::complete(slot, env, stores);
        }
        false
    }
}
