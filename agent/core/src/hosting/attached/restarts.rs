//! Remembers why a role was restarting when its session left the agent because no attached worker could run it, so that the role's next
//! instance still learns the reason if the session returns here.

use std::collections::BTreeMap;

use rekindle_model::ids::{Epoch, Generation};

use crate::session::PendingRestart;

/// The oldest sessions are dropped beyond this.
const MAX_SESSIONS: usize = 65_536;

#[derive(Debug, Default)]
pub(in crate::hosting) struct PendingRestarts(BTreeMap<Generation, (Epoch, Vec<PendingRestart>)>);

impl PendingRestarts {
    pub(in crate::hosting) fn keep(&mut self, id: Generation, epoch: Epoch, restarts: Vec<PendingRestart>) {
        if !restarts.is_empty() {
            self.0.insert(id, (epoch, restarts));
        }
        if self.0.len() > MAX_SESSIONS {
            self.0.pop_first();
        }
    }

    /// Empty if another agent has had the session in between.
    pub(in crate::hosting) fn take(&mut self, id: Generation, epoch: Epoch) -> Vec<PendingRestart> {
        self.0.remove(&id).filter(|(left, _)| left.0 + 1 == epoch.0).map_or_default(|(_, restarts)| restarts)
    }
}
