//! Lets sessions with equal protocols share one in memory. A rollout gives many sessions the same protocol of their own, which is several
//! times as large as the rest of a session.

use rekindle_model::session::Session;
use rekindle_model::shared::{Shared, SharedMap};
use rekindle_protocol::network::Network;
use serde::{Deserialize, Deserializer};

use super::Sessions;

const CAPACITY: usize = 8;

/// The protocols that sessions have got most recently, newest first. It has no influence on the state, so all values are equal.
#[derive(Debug, Default)]
pub struct RecentNetworks(Vec<Shared<Network>>);

impl RecentNetworks {
    /// Replaces the session's own protocol with an equal one that other sessions have.
    pub fn share<P>(&mut self, session: &mut Session<P>) {
        let Some(network) = &mut session.network else { return };
        if let Some(at) = self.0.iter().position(|known| known == network) {
            *network = self.0.remove(at);
        }
        self.0.truncate(CAPACITY - 1);
        self.0.insert(0, network.clone());
    }
}

impl PartialEq for RecentNetworks {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RecentNetworks {}

pub(crate) fn read_sessions<'de, D: Deserializer<'de>, P: Clone>(from: D) -> Result<Sessions<P>, D::Error>
where
    Session<P>: Deserialize<'de>,
{
    let mut recent = RecentNetworks::default();
    SharedMap::read(from, &mut |session: &mut Shared<Session<P>>| recent.share(session.to_mut()))
}
