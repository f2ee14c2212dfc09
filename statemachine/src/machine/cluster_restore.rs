//! A state that goes on in another cluster than the one that it was saved in.
//!
//! The local supervisors of the old cluster may still run, and know more than the state does: what they have forgotten since may be
//! needed here. So none of them has a part in the new cluster. All are given up with their disks, and sessions get new secrets,
//! under which nothing is believed that the old ones say.

use std::collections::BTreeSet;

use crate::ids::{AgentId, NodeId, SessionSecret};
use crate::machine::StateMachine;

impl StateMachine {
    /// Makes this the state of a new cluster, which node `by` bootstraps. `key` must be random and secret.
    pub fn restore_into_new_cluster(&mut self, by: NodeId, key: &[u8; 32]) {
        let meta = self.meta(by);
        // First all, then their sessions: none is to go to somebody who is given up next.
        let old: BTreeSet<AgentId> = self.state.agents.keys().chain(self.index.homes.keys()).cloned().collect();
        for agent in &old {
            self.give_up(meta, agent);
        }
        while self.is_behind() {
            // Nobody is there to be told.
            if let Err(rejection) = self.catch_up(meta, &mut Vec::new()) {
                unreachable!("sessions of the state are known: {rejection}");
            }
        }
        self.emitted.clear();
        let sessions: Vec<_> = self.state.sessions.keys().cloned().collect();
        for id in sessions {
            let Some(session) = self.state.sessions.get_mut(&id) else { continue };
            let session = session.to_mut();
            let name = format!("{}/{}", session.id, session.generation);
            session.secret = Some(SessionSecret::new(*blake3::keyed_hash(key, name.as_bytes()).as_bytes()));
        }
    }
}
