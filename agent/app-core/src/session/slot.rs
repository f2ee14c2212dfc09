//! Everything that a session keeps for one role.

use super::checkpoints::Candidate;
use super::context::Context;
use super::role::{Lifecycle, Role};
use super::track::Track;

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) track: Track,
    pub(super) candidate: Option<Candidate>,
    /// `None` for an external role.
    pub(super) role: Option<Role>,
    pub(super) incarnation: u64,
    /// The key of the timer for its `after` branch, while that is set.
    pub(super) deadline: Option<String>,
}

impl Slot {
    pub(super) fn is_held(&self) -> bool {
        self.role.as_ref().is_some_and(|role| {
            matches!(role.lifecycle, Lifecycle::Running | Lifecycle::Absent(_)) && role.instance.held
        })
    }

    /// Whether the role can make no progress without a message, a timer or a signal.
    pub(super) fn is_blocked(&self) -> bool {
        self.role.as_ref().is_none_or(Role::is_blocked)
    }

    /// Whether the session may complete as far as this role is concerned.
    pub(super) fn is_complete(&self, context: &Context) -> bool {
        let (track, machine) = (&self.track, self.track.machine(&context.network));
        let rests = || {
            track.recorded().is_none()
                && ((machine.on_demand && track.progress.cursor.may_end(machine)) || context.is_stranded(track))
                && !context.has_message_for(track)
        };
        track.progress.down
            || match &self.role {
                None => track.progress.cursor.is_final(machine) || rests(),
                Some(role) if role.has_returned() || track.was_ended() => true,
                Some(role) => {
                    (role.is_dormant() || (role.lifecycle == Lifecycle::Running && role.instance.only_receives()))
                        && rests()
                }
            }
    }
}
