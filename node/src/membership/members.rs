//! Who the nodes of the cluster are: what the leader does about that.
//!
//! A node that is added has no vote. It gets one by itself, when it has had all of the log for a while. Whoever asks for a
//! change is told what stands in its way, and may ask again: what is done already is not done twice.
//!
//! Invariants
//! * one change at a time;
//! * no number is given twice: votes and acknowledgements of a folder that is lost never count for another one;
//! * nobody is taken out without whom too few would be left to decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rekindle_proto::status::RequestError;
use rekindle_rpc::normalise;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::NodeId;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

use crate::config::NodeConfig;
use crate::membership::feature_level::too_low;
use crate::membership::leader_transfer::LeaderTransfer;
use crate::membership::participation::Participation;
use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::{Consensus, Member};
use crate::raft::membership::{Change, change_in_progress};
use crate::state::replica::Replica;

/// A node that the leader has not heard from for this long is not there, whatever the heartbeat.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);
/// Between two looks at nodes without a vote.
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
    /// Runs for as long as the node does: while it leads, it completes what was begun, and gives votes.
    pub(crate) async fn run(self: Arc<Self>) {
        // Since when each node without a vote has kept up.
        let mut keeps_up: BTreeMap<NodeId, Instant> = BTreeMap::new();
        let mut end = 0;
        loop {
            sleep(POLL_INTERVAL.min(self.config.vote_after)).await;
            let progress = self.consensus.progress();
            if self.consensus.leading().is_err() {
                keeps_up.clear();
                continue;
            }
            if progress.changing {
                if let Ok(_turn) = self.turn.try_lock() {
                    // Fails when this node leads no more, or cannot decide; the next look is another try.
                    let _ = self.consensus.change(Change::Finish).await;
                }
                continue;
            }
            // Who has all that there was at the last look is never behind for long.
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

    /// Makes a place for a node that is to come to an endpoint.
    pub(crate) async fn add(&self, endpoint: &str) -> Result<NodeId, RequestError> {
        let endpoint = checked(endpoint)?;
        // It may run already and wait for its place.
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

    /// Gives a node that has an empty folder its number, or one that has its number the rest.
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
            // The place was made for whoever comes first.
            Some(known) if turn.places.get(&endpoint) == Some(&known.id) => {
                turn.places.remove(&endpoint);
                Ok(known.id)
            }
            // Whoever had that number may have written something under it.
            known => {
                let id = self.place(&mut turn, endpoint.clone(), known.map(|known| known.id)).await?;
                turn.places.remove(&endpoint);
                Ok(id)
            }
        }
    }

    /// Refuses a node that could not apply the log.
    fn check_level(&self, endpoint: &str, highest: Level) -> Result<(), RequestError> {
        let in_force = self.replica.state().level();
        if highest >= in_force {
            return Ok(());
        }
        Err(unfit("LEVEL", too_low(&format!("the node at {endpoint}"), highest, in_force)))
    }

    /// Gives a node its vote at once.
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

    /// Takes a node out.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<(), RequestError> {
        let turn = self.turn()?;
        if self.was_removed(node) {
            return Ok(());
        }
        let known = self.member(node)?;
        self.check_quorum_without(&known).await?;
        if node == self.config.id {
            drop(turn);
            // Whoever asks goes on to the next leader, which does it.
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

    /// Takes a node out that is gone, and makes a place for another one.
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

    /// A node says where it is.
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
        // Another node behind that endpoint would vote in place of this one.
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

    /// Lets another node lead; returns the one that does.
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
        // A third one was faster: whoever asks goes on to that one, which hands over in turn.
        if wanted.is_none_or(|wanted| wanted == leader) { Ok(leader) } else { Err(self.consensus.not_leading()) }
    }

    /// The right to change something, while this node leads.
    fn turn(&self) -> Result<MutexGuard<'_, ExpectedNodes>, RequestError> {
        let term = self.consensus.leading()?;
        self.consensus.takes_work()?;
        let mut turn = self.turn.try_lock().map_err(|_| change_in_progress())?;
        if turn.term != term {
            *turn = ExpectedNodes { term, places: BTreeMap::new() };
        }
        Ok(turn)
    }

    /// A new number for a node at an endpoint, in place of another one if there was one.
    async fn place(
        &self,
        expected: &mut ExpectedNodes,
        endpoint: String,
        out: Option<NodeId>,
    ) -> Result<NodeId, RequestError> {
        // All that was committed before is applied then, and so the greatest number is known.
        self.consensus.read_barrier().await?;
        let nodes = self.replica.nodes().ok_or_else(change_in_progress)?;
        // A change goes on when whoever asked for it has gone, and may have come since the caller looked.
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
            let gone = if self.was_removed(node) { "was removed" } else { "is not known" };
            unfit("UNKNOWN_NODE", format!("node {node} {gone}: the cluster has the nodes {}", ids.join(", ")))
        })
    }

    fn was_removed(&self, node: NodeId) -> bool {
        let removed = |nodes: crate::state::replica::Nodes| node <= nodes.last && !nodes.endpoints.contains_key(&node);
        node != NodeId::default() && self.replica.nodes().is_some_and(removed)
    }

    /// Whether a node answers, asked now: what was heard of it a moment ago says nothing of one that has just died, and a
    /// change that needs its vote would never end.
    async fn is_reachable(&self, member: &Member) -> bool {
        if member.id == self.config.id {
            return true;
        }
        let said = self.peer_client.ask(&member.endpoint).await;
        said.is_some_and(|said| said.node == member.id && said.history)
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
