//! Asks other nodes for what this node's own log may lack: the current members and term, and whether this node must stop participating.
//!
//! A node that was offline may not know the current leader or its term, and rejects its calls. A removed node receives
//! no more entries, possibly not even the one that removes it. So a node queries the peers that it knows when it has no
//! contact with a leader, is called by an unknown peer, or leads without a quorum. A node that was restarted at a new
//! address announces that address.
//!
//! A node cannot detect by itself that its data directory was restored from an old copy. The leader can, if it has not
//! changed since: it has acknowledgements from this node for entries that are missing from the copy.
//!
//! A node of an older release also learns here that it does not support the cluster's feature level.
//!
//! Invariant: a peer's information is used only if it is newer than this node's and comes from the same cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::cluster::features::Level;
use rekindle_net::backoff::Backoff;
use tokio::time::sleep;

use crate::config::NodeConfig;
use crate::error::Refusal;
use crate::membership::participation::Participation;
use crate::membership::peer_info::{PeerInfo, PeerInfoClient};
use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime::ticks::tick;
use crate::state::replica::{Nodes, Replica};

/// After this long without a message from the leader, the node queries its peers.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

pub(crate) struct Discovery {
    pub(crate) config: NodeConfig,
    pub(crate) peer_client: PeerInfoClient,
    pub(crate) consensus: Consensus,
    pub(crate) participation: Arc<Participation>,
    pub(crate) replica: Arc<Replica>,
}

impl Discovery {
    /// Runs while the node is a member of the cluster. Returns why it must stop participating.
    pub(crate) async fn run(self) -> Refusal {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        let mut heard = self.consensus.leader_message_count();
        // The directory can only be replaced while the node is stopped, so one successful check is enough.
        let mut has_acked_entries = false;
        loop {
            let strange = tokio::select! {
                () = tick(DISCOVERY_INTERVAL) => false,
                () = self.consensus.unknown_peer_seen() => true,
            };
            let before = std::mem::replace(&mut heard, self.consensus.leader_message_count());
            if self.replica.nodes().is_some_and(|nodes| self.is_removed_from(&nodes)) {
                return self.removed(None);
            }
            if !has_acked_entries {
                match self.has_acked_entries().await {
                    Some(Ok(())) => has_acked_entries = true,
                    Some(Err(refusal)) => return refusal,
                    None => {}
                }
            }
            if let Some(here) = self.moved() {
                self.announce_address(&here).await;
            } else if !strange && (before != heard || self.consensus.is_confirmed().await) {
                backoff.reset();
                continue;
            }
            if let Some(refusal) = self.ask().await {
                return refusal;
            }
            sleep(backoff.next_wait()).await;
        }
    }

    /// Checks that the log has every entry that this node has acknowledged to the leader; `None` while that is unknown.
    async fn has_acked_entries(&self) -> Option<Result<(), Refusal>> {
        let leader = match &*self.consensus.leadership().borrow() {
            Leadership::Leading { .. } => return Some(Ok(())),
            Leadership::Following(leader) => leader.clone(),
            Leadership::Unknown => return None,
        };
        let said = self.peer_client.ask(&leader.endpoint).await?;
        if let Some(refusal) = self.check_level(std::slice::from_ref(&said)) {
            return Some(Err(refusal));
        }
        // A log only grows within one term. Entries acknowledged to an earlier leader may have been overwritten.
        if said.term != Some(self.consensus.term()) || said.identity != self.participation.affiliation().identity() {
            return None;
        }
        let acknowledged = said.acknowledged.get(&self.config.id).copied().unwrap_or(0);
        if acknowledged > self.consensus.progress().last_log {
            // The local progress may not include the newest entries yet.
            sleep(DISCOVERY_INTERVAL).await;
        }
        let end = self.consensus.progress().last_log;
        if acknowledged <= end {
            return Some(Ok(()));
        }
        let (id, folder) = (self.config.id, self.config.data_dir.clone());
        let (node, endpoint) = (leader.id, leader.endpoint);
        Some(Err(Refusal::Older { id, folder, end, acknowledged, node, endpoint }))
    }

    /// A refusal if the cluster is at a feature level that this node does not support.
    fn check_level(&self, said: &[PeerInfo]) -> Option<Refusal> {
        let (own, highest) = (self.participation.affiliation().identity(), self.config.highest_level);
        let strange =
            |said: &&PeerInfo| said.identity == own && said.history && !(Level::FIRST..=highest).contains(&said.level);
        let said = said.iter().find(strange)?;
        let endpoint = said.peers.get(&said.node).cloned().unwrap_or_default();
        Some(Refusal::Level { id: self.config.id, highest, level: said.level, node: said.node, endpoint })
    }

    fn is_removed_from(&self, nodes: &Nodes) -> bool {
        self.config.id <= nodes.last && !nodes.endpoints.contains_key(&self.config.id)
    }

    fn removed(&self, by: Option<&PeerInfo>) -> Refusal {
        Refusal::Removed { id: self.config.id, folder: self.config.data_dir.clone(), by: by.map(|said| said.node) }
    }

    /// Queries all known peers. Returns the reason if this node must stop participating.
    async fn ask(&self) -> Option<Refusal> {
        let own = self.participation.affiliation().identity()?;
        let known: BTreeSet<String> =
            self.consensus.others().into_values().chain(self.config.join.iter().cloned()).collect();
        let mut said = self.peer_client.ask_all(known.clone()).await;
        // Also query the nodes that the peers know and this node does not.
        let news = said.iter().filter(|said| said.identity == Some(own)).flat_map(|said| said.peers.values().cloned());
        let news = news.filter(|endpoint| !known.contains(endpoint) && endpoint != self.config.endpoint()).collect();
        said.extend(self.peer_client.ask_all(news).await);
        said.retain(|said| said.identity == Some(own));
        if let Some(refusal) = self.check_level(&said) {
            return Some(refusal);
        }
        self.consensus.learn_terms(&said.iter().filter_map(|said| Some((said.node, said.term?))).collect());
        let newest = said.into_iter().max_by_key(|said| said.peers_at)?;
        let at = newest.peers_at.filter(|at| self.replica.nodes().is_none_or(|nodes| nodes.at < *at))?;
        self.consensus.learn_members(at, newest.peers.keys().copied());
        // This node may have moved before it applied any entry.
        let here = self.config.endpoint();
        if self.moved().is_none() && newest.peers.get(&self.config.id).is_some_and(|known| known != here) {
            self.announce_address(here).await;
        }
        newest.has_removed(self.config.id).then(|| self.removed(Some(&newest)))
    }

    /// This node's endpoint, if the cluster has recorded a different one.
    fn moved(&self) -> Option<String> {
        let here = self.config.endpoint();
        let nodes = self.replica.nodes()?;
        let known = nodes.endpoints.get(&self.config.id)?;
        (known != here).then(|| here.to_owned())
    }

    async fn announce_address(&self, here: &str) {
        let known = self.consensus.others().into_values().chain(self.config.join.iter().cloned());
        let own = self.config.embedded_workers.then(|| here.to_owned());
        let Ok(client) = self.config.client(known.chain(own)) else { return };
        match client.move_node(self.config.id.0, here).await {
            Ok(()) => tracing::info!(id = %self.config.id, here, "the cluster has recorded this node's new address"),
            Err(error) => {
                tracing::warn!(id = %self.config.id, here, %error, "the cluster has a different address for this node");
            }
        }
    }
}
