//! Records a role's events and checkpoints since the stable line.

use std::collections::BTreeMap;

use rekindle_model::shared::Shared;
use rekindle_model::values::checkpoint_files::{Blob, BlobName};
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::Machine;
use rekindle_protocol::recovery::line::Lost;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};
use serde::{Deserialize, Serialize};

use crate::directive::Floor;
use crate::saved::{SavedRole, SavedState};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleProgress {
    /// The number of recorded events that no failure can lose, because the receivers' agents hold all messages sent in
    /// them.
    pub proven: u64,
    /// Stored checkpoints, by position.
    pub(crate) checkpoints: BTreeMap<u64, Shared<SavedState>>,
    /// The events recorded in the log, from the stable line to the role's last restart, checkpoint or end. The worker
    /// may be further ahead. Empty once the session has ended.
    pub(crate) recorded: History,
    /// The role's state after the recorded events. Only its position is kept once the session has ended.
    pub(crate) reached: Base,
    /// The floors of the role's incarnations. No floor in the list is superseded by a later one.
    pub(crate) floors: Vec<Floor>,
    /// The messages that earlier failures have removed from its agent's store.
    pub(crate) lost: Lost,
}

impl RoleProgress {
    /// The progress of a role that starts from a saved position, which is also its stable line.
    pub(crate) fn starting_from(saved: SavedRole) -> Self {
        let SavedRole { base, state } = saved;
        RoleProgress {
            proven: base.position,
            checkpoints: state.map(|state| (base.position, Shared::new(state))).into_iter().collect(),
            recorded: History { base: base.clone(), ..History::default() },
            reached: base,
            ..RoleProgress::default()
        }
    }

    /// The number of the role's events that the log has recorded.
    pub fn known(&self) -> u64 {
        self.reached.position
    }

    /// The role's position on the stable line. Earlier events have been garbage-collected.
    pub fn stable(&self) -> u64 {
        self.recorded.base.position
    }

    /// The role's history at the stable line, which is the earliest point that it can roll back to.
    pub(crate) fn start(&self) -> History {
        History { base: self.recorded.base.clone(), ..History::default() }
    }

    /// Replaces the recorded events. They must be a path through the role's machine.
    pub(crate) fn record(&mut self, machine: &Machine, history: History) {
        debug_assert!(history.state(machine).is_ok());
        self.reached = history.at(machine, u64::MAX).unwrap_or_default();
        self.recorded = history;
    }

    /// The events that survive the loss of the role's agent.
    pub(crate) fn proven_history(&self) -> History {
        let mut history = self.recorded.clone();
        history.truncate(self.proven);
        history
    }

    /// The position and size in bytes of each stored checkpoint.
    pub fn checkpoints(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.checkpoints.iter().map(|(&position, data)| (position, data.bytes()))
    }

    /// The blobs of the role's checkpoints, ordered by position.
    pub fn checkpoint_blobs(&self) -> impl Iterator<Item = &Blob> {
        self.checkpoints.values().filter_map(|state| state.blob())
    }

    /// Maps each checkpoint's position to the number of the last border before it.
    pub(crate) fn border_numbers(&self, machine: &Machine) -> BTreeMap<u64, u64> {
        let mut numbers = BTreeMap::new();
        self.visit_checkpoints(machine, |place| _ = numbers.insert(place.position, place.border));
        numbers
    }

    /// Calls `visit` with the role's place in the protocol at each stored checkpoint, oldest first.
    pub fn visit_checkpoints(&self, machine: &Machine, mut visit: impl FnMut(&Base)) {
        let History { base, steps, raised } = &self.recorded;
        let mut place = base.clone();
        for &position in self.checkpoints.keys() {
            let at = |position: u64| usize::try_from(position - base.position).unwrap_or(usize::MAX);
            // The known events are a path of the machine.
            if place.append_steps(machine, &steps[at(place.position)..at(position)], raised).is_ok() {
                visit(&place);
            }
        }
    }

    /// The names of the blobs that hold the role's checkpoints.
    pub(crate) fn blobs(&self) -> Vec<BlobName> {
        self.checkpoints.values().filter_map(|data| data.blob()).map(|blob| blob.name).collect()
    }

    /// Counts the messages that the role's agent had stored as lost.
    pub(super) fn lose_host(&mut self, retention: Retention) {
        let at = (&self.reached.sent, &self.reached.received);
        self.lost = self.lost.after(retention, Some(FailureKind::Host), at).since(&self.recorded.base);
    }

    /// Whether the proven position and all checkpoints lie within the recorded events.
    pub(super) fn invariants_hold(&self) -> bool {
        let known = self.stable()..=self.known();
        known.contains(&self.proven) && self.checkpoints.keys().all(|position| known.contains(position))
    }
}
