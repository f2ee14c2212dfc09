//! Lets the instances of an evicted session stay in their workers, so that its next assignment needs no replay.
//!
//! The cluster sees an ordinary eviction, and may change the session while it waits. So the instances continue only if the next
//! assignment directly follows that eviction, and has the journals and the ledger that they have left. Otherwise the roles replay.

use rekindle_model::directive::Assignment;
use rekindle_model::interactions::effects::Detail;
use rekindle_model::journal::Journal;
use rekindle_model::rollback::Rollbacks;

use super::Session;
use crate::channels::Channels;
use crate::interactions::Permits;
use crate::supervisor::{Lifecycle, Role, Slot, coded_roles};

/// What an event costs in memory besides its value.
const EVENT_BYTES: usize = 512;

/// Estimates the memory of a session on its agent, which also stands for the cost of its replay.
pub(super) fn weight(slots: &[Slot], channels: &Channels) -> usize {
    let of_role = |Slot { track, .. }: &Slot| {
        let saved = track.saved().map_or(0, |state| state.data.len());
        track.len() * EVENT_BYTES + track.bytes() + saved.max(track.saved_bytes)
    };
    slots.iter().map(of_role).sum::<usize>() + channels.retained_bytes()
}

/// Whether no role has anything in progress that an eviction ends, such as its place in the queue of a limit.
pub(super) fn are_at_rest(slots: &[Slot]) -> bool {
    let is_at_rest = |role: &Role| match role.lifecycle {
        Lifecycle::Running => !role.instance.awaits_permit() && role.instance.relocation.is_none(),
        Lifecycle::Finished => true,
        Lifecycle::Absent(_) => role.is_dormant(),
        Lifecycle::Draining(_) | Lifecycle::Aborting(_) => false,
    };
    coded_roles(slots).all(is_at_rest)
}

impl Session {
    /// Keeps the instances at an eviction, if the session then has at least this [`weight`].
    pub(crate) fn park_from(&mut self, bytes: usize) {
        self.residence.parks_from_bytes = Some(bytes);
    }

    /// The session's [`weight`], if it was evicted with its instances and nothing has happened to them since.
    pub(crate) fn parked_weight(&self) -> Option<usize> {
        let is_parked = self.residence.keeps_instances() && self.env.stop.is_none() && self.trial.is_none();
        is_parked.then(|| weight(&self.slots, &self.stores.channels) + self.identity.input.data.len())
    }

    /// Takes over the deadlines of waits. The leader fixes them, so the session's own ledger has only estimates.
    pub(crate) fn adopt_deadlines(&mut self, assignment: &Assignment) {
        for (role, effects) in assignment.rollbacks.iter().flat_map(|rollbacks| rollbacks.effects.pairs()) {
            let Some(ours) = self.stores.calls.state.effects.get_mut(role) else { continue };
            for (call, theirs) in ours.calls.values_mut().zip(effects.calls.values()) {
                if let (Detail::Wait { deadline }, Detail::Wait { deadline: fixed })
                | (Detail::Timer { deadline }, Detail::Timer { deadline: fixed }) =
                    (&mut call.detail, &theirs.detail)
                {
                    deadline.clone_from(fixed);
                }
            }
        }
    }

    /// Whether the parked instances are where a replay of this assignment would take new ones.
    pub(crate) fn precedes(&self, assignment: &Assignment) -> bool {
        let network = assignment.network.as_ref().unwrap_or(&self.env.spec.network);
        let has_journal = |(Slot { track, role, .. }, journal): (&Slot, &Journal)| {
            journal.checkpoint.as_ref().map(|it| (&it.progress, &it.state))
                == track.saved().map(|it| (track.base(), it))
                && journal.events == track.events()
                && role.as_ref().is_none_or(|role| role.failures == journal.failures)
        };
        let no_rollbacks = Rollbacks::default();
        let theirs = assignment.rollbacks.as_deref().unwrap_or(&no_rollbacks);
        let ours = &self.stores.calls.state;
        assignment.follows_eviction
            && assignment.epoch.0 == self.stores.reporter.epoch().0 + 1
            && assignment.revision == self.env.revision
            && assignment.level == self.identity.level
            && assignment.loss.is_none()
            && assignment.grants.is_empty()
            && *network == self.env.network
            && self.slots.iter().zip(&assignment.journals).all(has_journal)
            && self.stores.inbox.signals.iter().all(|signal| assignment.notices.signals.contains(signal))
            && theirs.request.is_none()
            && !theirs.accepts_divergence
            && theirs.count == ours.count
            && theirs.answers == ours.answers
            && theirs.effects == ours.effects
    }

    /// Continues with the parked instances, in an assignment that the session [`precedes`](Session::precedes).
    pub(crate) fn unpark(&mut self, assignment: Assignment) {
        self.residence.return_from_eviction();
        self.stores.reporter.begin_epoch(assignment.epoch, assignment.sequence);
        self.stores.permits = Permits::default();
        self.env.deadline = assignment.deadline;
        self.env.holds_key = assignment.holds_key;
        self.notify(assignment.notices);
    }
}
