//! Everything that a session keeps for one role: its journal, its next checkpoint and, unless the role is external, the state of its code.

use rekindle_model::ids::EntryTime;
use rekindle_model::session::absence::RestKind;
use rekindle_protocol::network::{Network, Transition};

use super::{Candidate, Lifecycle, Role};
use crate::channels::Channels;
use crate::journal::{Env, Track};

#[derive(Debug)]
pub(crate) struct Slot {
    pub(crate) track: Track,
    pub(crate) candidate: Option<Candidate>,
    /// `None` for an external role.
    pub(crate) role: Option<Role>,
    pub(crate) incarnation: u64,
    /// The key of the timer for its `after` branch, while that is set.
    pub(crate) deadline: Option<String>,
}

impl Slot {
    pub(crate) fn is_held(&self) -> bool {
        self.role.as_ref().is_some_and(|role| {
            matches!(role.lifecycle, Lifecycle::Running | Lifecycle::Absent(_)) && role.instance.held
        })
    }

    /// Whether the role can make no progress without a message, a timer or a signal.
    pub(crate) fn is_blocked(&self) -> bool {
        self.role.as_ref().is_none_or(Role::is_blocked)
    }

    /// Whether the session may complete as far as this role is concerned.
    pub(crate) fn is_complete(&self, env: &Env, channels: &Channels) -> bool {
        let (track, machine) = (&self.track, self.track.machine(&env.network));
        let rests = || {
            track.recorded().is_none()
                && ((machine.on_demand && track.progress.cursor.may_end(machine)) || channels.is_stranded(track, env))
                && !channels.has_message_for(track, env)
        };
        track.progress.down
            || track.is_retired()
            || match &self.role {
                None => track.progress.cursor.is_final(machine) || rests(),
                Some(role) if role.has_returned() || track.was_ended() => true,
                Some(role) if role.lacks_worker() => match role.absence.rest_at(track) {
                    Some(RestKind::Returned | RestKind::Finished) => true,
                    Some(RestKind::Receiving) => rests(),
                    Some(RestKind::Waiting) | None => false,
                },
                Some(role) => {
                    (role.is_dormant() || (role.lifecycle == Lifecycle::Running && role.instance.only_receives()))
                        && rests()
                }
            }
    }

    /// Whether the role is about to use the permit for this attempt. If not, the step has to request it again.
    pub(crate) fn keeps_permit(&mut self, attempt: &str, now: EntryTime) -> bool {
        let Slot { track, role: Some(role), .. } = self else { return false };
        let instance = &mut role.instance;
        let is_coming = match role.lifecycle {
            Lifecycle::Running => track.recorded().is_some() || !(instance.is_idle() || instance.held),
            Lifecycle::Absent(at) | Lifecycle::Draining(at) | Lifecycle::Aborting(at) => at <= now,
            Lifecycle::Finished => false,
        };
        if is_coming && !instance.awaits_provider && !role.absence.is_unserved && !role.absence.is_held_back {
            return true;
        }
        instance.steps.update_all(
            |step| step.attempt.key == attempt,
            |step| step.limited.iter_mut().for_each(|limited| limited.is_requested = false),
        );
        false
    }

    /// Whether the role is external and a quorum has been reached without it, so that its next message would be discarded.
    pub(crate) fn is_outvoted(&self, slots: &[Slot], network: &Network) -> bool {
        let track = &self.track;
        let is_discarded = |it: Transition<'_>| {
            let to = it.edge.action.peer;
            slots[to.index()].track.progress.received.get(track.role) > track.progress.sent.get(to)
        };
        self.role.is_none() && track.answers(network).next().is_some() && track.answers(network).all(is_discarded)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.role.as_ref().is_some_and(|role| role.instance.has_stopped())
    }
}

/// The roles that run code.
pub(crate) fn coded_roles(slots: &[Slot]) -> impl Iterator<Item = &Role> {
    slots.iter().filter_map(|slot| slot.role.as_ref())
}

/// Whether a role has something to do, and its service has no workers.
pub(crate) fn awaits_worker(slots: &[Slot]) -> bool {
    coded_roles(slots).any(|role| role.absence.need.is_some())
}

/// Whether no role has anything left to do.
pub(crate) fn is_finished(slots: &[Slot], env: &Env, channels: &Channels) -> bool {
    match env.stop {
        Some(_) => coded_roles(slots).all(|role| role.lifecycle == Lifecycle::Finished),
        None => slots.iter().all(|slot| slot.is_complete(env, channels) || slot.is_outvoted(slots, &env.network)),
    }
}
