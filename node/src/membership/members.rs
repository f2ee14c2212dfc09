//! Adds, promotes, replaces and removes nodes on the leader, and checks that each such change is safe.
//!
//! A new node starts as a learner, and is promoted automatically once it has kept up with the log for a while. A
//! rejected change names its obstacle, and requests are idempotent, so they can be retried.
//!
//! Invariants
//! * one change runs at a time;
//! * node ids are never reused, so the votes and acknowledgements of a lost data directory never count for another;
//! * a node is not removed if the remaining nodes would lack a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_proto::status::RequestError;
use rekindle_rpc::normalise;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use crate::config::NodeConfig;
use crate::membership::feature_level::too_low;
use crate::membership::leader_transfer::LeaderTransfer;
use crate::membership::participation::Participation;
use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::membership::{Change, change_in_progress};
use crate::raft::consensus::{Consensus, Member};
use crate::state::replica::Replica;

/// A node that has not responded for this long counts as unreachable, regardless of the heartbeat interval.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);
/// The interval between checks of the learners.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Members {
    pub(crate) config: NodeConfig,
    pub(crate) peer_client: PeerInfoClient,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) participation: Arc<Participation>,
    pub(crate) leader_transfer: LeaderTransfer,
    /// Held during a change.
    pub(crate) turn: Mutex<ExpectedNodes>,
}

/// Ids reserved for nodes that have not joined yet, by endpoint. Kept only in the memory of the leader that reserved
/// them: a node that joins through another leader gets a new id.
#[derive(Debug, Default)]
pub(crate) struct ExpectedNodes {
    term: u64,
    places: BTreeMap<String, NodeId>,
}

fn unfit(reason: &'static str, message: String) -> RequestError {
    RequestError::Unfit { reason, message }
}

impl Member {
    /// Whether the leader has received a response from it recently.
    fn is_responsive(&self) -> bool {
        self.heard.is_some_and(|heard| heard <= UNREACHABLE_AFTER)
    }
}

impl Members {
    /// While this node leads, completes interrupted changes and promotes learners. Runs for the lifetime of the node.
    pub(crate) async fn run(self: Arc<Self>) {
        // The time since which each learner has kept up with the log.
        let mut keeps_up: BTreeMap<NodeId, Instant> = BTreeMap::new();
        let mut end = 0;
        let mut applied = self.replica.applied();
        let mut is_settled = false;
        loop {
            // A change gives this task work only once its entry is committed.
            if is_settled && applied.changed().await.is_err() {
                return;
            }
            sleep(POLL_INTERVAL.min(self.config.vote_after)).await;
            let progress = self.consensus.progress();
            is_settled = !progress.changing && progress.members.iter().all(|member| member.voter);
            if self.consensus.leading().is_err() {
                keeps_up.clear();
                continue;
            }
            if progress.changing {
                if let Ok(_turn) = self.turn.try_lock() {
                    // Fails without leadership or a quorum; the next iteration retries.
                    let _ = self.consensus.change(Change::Finish).await;
                }
                continue;
            }
            // A learner keeps up if it has every entry that existed at the previous check.
            let before = std::mem::replace(&mut end, progress.last_log);
            let fit = |member: &&Member| {
                !member.voter && member.is_responsive() && member.matched.is_some_and(|index| index >= before)
            };
            let fit: Vec<NodeId> = progress.members.iter().filter(fit).map(|member| member.id).collect();
            keeps_up.retain(|id, _| fit.contains(id));
            for id in fit {
                let since = *keeps_up.entry(id).or_insert_with(Instant::now);
                if since.elapsed() >= self.config.vote_after
                    && let Ok(_turn) = self.turn.try_lock()
                    && self.consensus.change(Change::Promote(id)).await.is_ok()
                {
                    tracing::info!(node = %id, "a node has caught up, and is now a voter");
                    break;
                }
            }
        }
    }

    /// Reserves a node id for a node that will join at `endpoint`.
    pub(crate) async fn add(&self, endpoint: &str) -> Result<NodeId, RequestError> {
        let endpoint = checked(endpoint)?;
        // The node may already be running and waiting to join.
        if let Some(said) = self.peer_client.ask(&endpoint).await {
            self.check_level(&endpoint, said.highest_level)?;
        }
        let mut turn = self.turn()?;
        match self.at(&endpoint) {
            Some(known) if known.voter => Err(taken(&known)),
            Some(known) => Ok(known.id),
            None => self.place(&mut turn, endpoint, None).await,
        }
    }

    /// Assigns an id to a node with an empty data directory, or confirms the id of a node that has one.
    pub(crate) async fn join(&self, endpoint: &str, node: NodeId, highest: Level) -> Result<NodeId, RequestError> {
        let endpoint = checked(endpoint)?;
        let mut turn = self.turn()?;
        self.check_level(&endpoint, highest)?;
        if node != NodeId::default() {
            let known = self.member(node)?;
            if known.endpoint != endpoint {
                self.consensus.change(Change::Move(node, endpoint)).await?;
            }
            return Ok(node);
        }
        let known = self.at(&endpoint);
        match known {
            Some(known) if known.voter => Err(unfit(
                "ADDRESS_TAKEN",
                format!(
                    "node {0} is a voter at {endpoint}; a node with an empty directory cannot take its place\n\
                     hint: if that node has lost its disk, run `rekindle cluster replace {0}` first",
                    known.id
                ),
            )),
            // The first node to join at this endpoint gets the reserved id.
            Some(known) if turn.places.get(&endpoint) == Some(&known.id) => {
                turn.places.remove(&endpoint);
                Ok(known.id)
            }
            // An earlier node may have written data under the old id, so assign a new one.
            known => {
                let id = self.place(&mut turn, endpoint.clone(), known.map(|known| known.id)).await?;
                turn.places.remove(&endpoint);
                Ok(id)
            }
        }
    }

    /// Refuses a node that could not apply the log.
    fn check_level(&self, endpoint: &str, highest: Level) -> Result<(), RequestError> {
        let in_force = self.replica.machine().state().level();
        if highest >= in_force {
            return Ok(());
        }
        Err(unfit("LEVEL", too_low(&format!("the node at {endpoint}"), highest, in_force)))
    }

    /// Promotes a learner to voter immediately.
    pub(crate) async fn promote(&self, node: NodeId) -> Result<(), RequestError> {
        let _turn = self.turn()?;
        let (known, end) = (self.member(node)?, self.consensus.progress().last_log);
        let matched = known.matched.unwrap_or(0);
        if known.voter {
            return Ok(());
        }
        if !known.is_responsive() || matched + self.config.compaction.snapshot_after < end {
            let message =
                format!("node {node} has the log up to {matched} of {end}: it can vote when it has caught up");
            return Err(unfit("NOT_CAUGHT_UP", message));
        }
        self.consensus.change(Change::Promote(node)).await
    }

    /// Removes a node from the cluster.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<(), RequestError> {
        let turn = self.turn()?;
        if self.was_removed(node) {
            return Ok(());
        }
        let known = self.member(node)?;
        self.check_quorum_without(&known).await?;
        if node == self.config.id {
            drop(turn);
            // The leader does not remove itself: it transfers leadership, and the client retries at the successor.
            let Some(to) = self.leader_transfer.successor().await else {
                return Err(unfit("NO_SUCCESSOR", "no other node is eligible to lead".to_owned()));
            };
            self.leader_transfer.to(to).await?;
            return Err(self.consensus.not_leading());
        }
        self.consensus.change(Change::Exchange { out: Some(node), into: None }).await?;
        tracing::info!(%node, "a node was removed");
        Ok(())
    }

    /// Removes an unreachable node, and reserves an id for its replacement.
    pub(crate) async fn replace(&self, node: NodeId, endpoint: &str) -> Result<NodeId, RequestError> {
        let endpoint = checked(endpoint)?;
        let mut turn = self.turn()?;
        let at = self.at(&endpoint);
        if self.was_removed(node)
            && let Some(next) = &at
            && !next.voter
        {
            return Ok(next.id);
        }
        let known = self.member(node)?;
        if self.is_reachable(&known).await {
            let message = format!(
                "node {node} is running: only an unreachable node can be replaced\n\
                 hint: add the new node first, and remove this one when the new node is a voter"
            );
            return Err(unfit("NODE_RUNS", message));
        }
        if let Some(other) = at.filter(|other| other.id != node) {
            return Err(taken(&other));
        }
        self.check_quorum_without(&known).await?;
        self.place(&mut turn, endpoint, Some(node)).await
    }

    /// Records a node's new endpoint.
    pub(crate) async fn relocate(&self, node: NodeId, endpoint: &str) -> Result<(), RequestError> {
        let endpoint = checked(endpoint)?;
        let _turn = self.turn()?;
        let known = self.member(node)?;
        if known.endpoint == endpoint {
            return Ok(());
        }
        if let Some(other) = self.at(&endpoint) {
            return Err(taken(&other));
        }
        // Verify the node at the new endpoint: a different node there would vote in place of this one.
        let identity = self.participation.affiliation().identity();
        let said = self.peer_client.ask(&endpoint).await;
        if !said
            .is_some_and(|said| said.node == node && said.identity == identity && said.cluster == self.config.cluster)
        {
            let message =
                format!("node {node} does not answer at {endpoint}: check that the other nodes can reach it there");
            return Err(unfit("NOT_THERE", message));
        }
        self.consensus.change(Change::Move(node, endpoint.clone())).await?;
        tracing::info!(%node, from = known.endpoint, to = endpoint, "a node has moved");
        Ok(())
    }

    /// Transfers leadership. Returns the new leader.
    pub(crate) async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, RequestError> {
        let _turn = self.turn()?;
        let wanted = to;
        let to = match to {
            Some(to) if to == self.config.id => return Ok(to),
            Some(to) => {
                let known = self.member(to)?;
                if !known.voter {
                    return Err(unfit("NO_VOTE", format!("node {to} is not a voter yet, so it cannot lead")));
                }
                if !self.is_reachable(&known).await {
                    return Err(unfit("NOT_THERE", format!("node {to} does not answer, so it cannot lead")));
                }
                to
            }
            None => self
                .leader_transfer
                .successor()
                .await
                .ok_or_else(|| unfit("NO_SUCCESSOR", "no other node is eligible to lead".to_owned()))?,
        };
        let leader = self.leader_transfer.to(to).await?;
        // If a third node won the election, the client retries there, and that node transfers leadership in turn.
        if wanted.is_none_or(|wanted| wanted == leader) { Ok(leader) } else { Err(self.consensus.not_leading()) }
    }

    /// Takes the lock for membership changes. Fails unless this node leads and accepts writes.
    fn turn(&self) -> Result<MutexGuard<'_, ExpectedNodes>, RequestError> {
        let term = self.consensus.leading()?;
        self.consensus.takes_work()?;
        let mut turn = self.turn.try_lock().map_err(|_| change_in_progress())?;
        if turn.term != term {
            *turn = ExpectedNodes { term, places: BTreeMap::new() };
        }
        Ok(turn)
    }

    /// Assigns a new node id to `endpoint`, replacing the node `out` if given.
    async fn place(
        &self,
        expected: &mut ExpectedNodes,
        endpoint: String,
        out: Option<NodeId>,
    ) -> Result<NodeId, RequestError> {
        // After the barrier, all committed entries are applied, so the highest id is known.
        self.consensus.read_barrier().await?;
        let nodes = self.replica.nodes().ok_or_else(change_in_progress)?;
        // A change continues after its client disconnects, and may have completed since the caller checked.
        let is_taken = nodes.endpoints.iter().any(|(id, at)| *at == endpoint && Some(*id) != out);
        if is_taken || self.consensus.members().await? != nodes.endpoints {
            return Err(change_in_progress());
        }
        let id = NodeId(nodes.last.0 + 1);
        self.consensus.change(Change::Exchange { out, into: Some((id, endpoint.clone())) }).await?;
        tracing::info!(node = %id, endpoint, instead_of = ?out, "registered a new node");
        expected.places.insert(endpoint, id);
        Ok(id)
    }

    fn at(&self, endpoint: &str) -> Option<Member> {
        self.consensus.progress().members.into_iter().find(|member| member.endpoint == endpoint)
    }

    fn member(&self, node: NodeId) -> Result<Member, RequestError> {
        let members = self.consensus.progress().members;
        let ids: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
        members.into_iter().find(|member| member.id == node).ok_or_else(|| {
            // The entry that removes it is not applied yet, and may still be overwritten.
            if self.replica.nodes().is_some_and(|nodes| nodes.endpoints.contains_key(&node)) {
                return change_in_progress();
            }
            let gone = if self.was_removed(node) { "was removed" } else { "is not known" };
            unfit("UNKNOWN_NODE", format!("node {node} {gone}: the cluster has the nodes {}", ids.join(", ")))
        })
    }

    fn was_removed(&self, node: NodeId) -> bool {
        let removed = |nodes: crate::state::replica::Nodes| node <= nodes.last && !nodes.endpoints.contains_key(&node);
        node != NodeId::default() && self.replica.nodes().is_some_and(removed)
    }

    /// Whether a node answers a probe, or a heartbeat that is sent during the probe. An earlier heartbeat does not count: the
    /// node may have died since, and a change that needs its vote would then never finish.
    async fn is_reachable(&self, member: &Member) -> bool {
        if member.id == self.config.id {
            return true;
        }
        let asked = Instant::now();
        if let Some(said) = self.peer_client.ask(&member.endpoint).await {
            return said.node == member.id && said.history;
        }
        let waited = asked.elapsed();
        self.member(member.id).is_ok_and(|member| member.heard.is_some_and(|heard| heard < waited))
    }

    /// Rejects the removal of a node if the remaining ones would have no quorum.
    async fn check_quorum_without(&self, node: &Member) -> Result<(), RequestError> {
        if !node.voter {
            return Ok(());
        }
        let members = self.consensus.progress().members;
        let others: Vec<Member> = members.into_iter().filter(|member| member.voter && member.id != node.id).collect();
        let there = join_all(others.iter().map(|member| self.is_reachable(member))).await;
        let away: Vec<String> =
            others.iter().zip(&there).filter(|(_, there)| !**there).map(|(member, _)| member.id.to_string()).collect();
        if others.len() > 2 * away.len() {
            return Ok(());
        }
        let message = if others.is_empty() {
            format!("node {} is the only voter, so it cannot be removed", node.id)
        } else {
            format!(
                "without node {} the cluster would have no quorum, because these nodes are unreachable: {}\n\
                 hint: start them, or replace them first",
                node.id,
                away.join(", ")
            )
        };
        Err(unfit("MAJORITY", message))
    }
}

fn checked(endpoint: &str) -> Result<String, RequestError> {
    normalise(endpoint).map_err(|error| RequestError::invalid(error.to_string()))
}

fn taken(known: &Member) -> RequestError {
    unfit("ADDRESS_TAKEN", format!("node {} is already at {}", known.id, known.endpoint))
}
