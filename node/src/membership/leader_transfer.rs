//! Transfers leadership to another node: because this node's disk is full, because the other may reach more nodes with
//! free space, because this node shuts down, or on request.
//!
//! Without an eligible successor the leader stays in office. With a full disk, it serves reads and rejects every write
//! with the reason.

use std::time::Duration;

use futures::future::join_all;
use rekindle_model::ids::NodeId;
use rekindle_proto::status::RequestError;
use tokio::time::{sleep, timeout};

use crate::config::NodeConfig;
use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::{Consensus, Leadership, Member};
use crate::runtime::ticks::tick;

/// The interval between attempts; long enough for an election.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long the successor may take to become leader. A healthy one needs a few milliseconds.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// If an entry stays uncommitted for this long, the leader queries the other voters.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Transfers this node's leadership to another node.
#[derive(Clone)]
pub(crate) struct LeaderTransfer {
    pub(crate) config: NodeConfig,
    pub(crate) peer_client: PeerInfoClient,
    pub(crate) consensus: Consensus,
}

impl LeaderTransfer {
    /// Transfers leadership whenever this node cannot accept writes. Runs for the lifetime of the node.
    pub(crate) async fn when_unfit(self) {
        loop {
            self.consensus.refuses_work().await;
            if self.consensus.leading().is_ok()
                && let Some(to) = self.successor().await
            {
                tracing::warn!(id = %self.config.id, %to, "this node cannot accept writes: transferring leadership");
                if self.consensus.hand_over(to).await.is_err() {
                    return;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Transfers leadership when commits are stuck. Runs for the lifetime of the node.
    ///
    /// Nodes with full disks answer heartbeats but accept no entries. A leader whose quorum depends on them commits
    /// nothing, yet keeps its followers from electing a leader that reaches other nodes.
    pub(crate) async fn when_stuck(self) {
        loop {
            let before = self.consensus.first_uncommitted();
            if before.is_none() {
                tick(POLL_INTERVAL).await;
                continue;
            }
            sleep(POLL_INTERVAL).await;
            let is_stuck = || self.consensus.first_uncommitted() == before;
            if !is_stuck() || self.consensus.leading().is_err() {
                continue;
            }
            let voters = self.voters().await;
            if let Some(to) = voters.successor().filter(|_| voters.may_do_better() && is_stuck()) {
                tracing::warn!(id = %self.config.id, %to, "too few reachable nodes accept entries: transferring leadership");
                self.consensus.suspend_candidacy();
                if self.consensus.hand_over(to).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Transfers leadership before this node stops, so that the cluster is not left without a leader.
    pub(crate) async fn before_shutdown(&self) {
        if self.consensus.leading().is_ok()
            && let Some(to) = self.successor().await
            && let Err(error) = self.to(to).await
        {
            tracing::warn!(id = %self.config.id, %to, %error, "cannot transfer leadership");
        }
    }

    /// Transfers leadership to `to`. Returns the new leader.
    pub(crate) async fn to(&self, to: NodeId) -> Result<NodeId, RequestError> {
        let mut leadership = self.consensus.leadership();
        self.consensus.hand_over(to).await?;
        let following = |now: &Leadership| matches!(now, Leadership::Following(_));
        let now = timeout(TRANSFER_TIMEOUT, leadership.wait_for(following)).await;
        let now = now.map(|now| now.map(|now| Leadership::clone(&now)));
        match now {
            Ok(Ok(Leadership::Following(leader))) => Ok(leader.id),
            // The transfer may still succeed; a client that retries learns the new leader.
            _ => Err(RequestError::NotLeader { leader: None }),
        }
    }

    /// The voter that accepts writes and has the longest log.
    pub(crate) async fn successor(&self) -> Option<NodeId> {
        self.voters().await.successor()
    }

    async fn voters(&self) -> Voters {
        let members = self.consensus.progress().members;
        let others = members.into_iter().filter(|member| member.voter && member.id != self.config.id);
        let ask = async |member: Member| (self.peer_client.ask(&member.endpoint).await, member);
        let mut voters = Voters::default();
        for (said, member) in join_all(others.map(ask)).await {
            match said.filter(|said| said.node == member.id && said.cluster == self.config.cluster) {
                Some(said) if said.takes_work => voters.fit.push(member),
                Some(_) => voters.unfit += 1,
                None => voters.silent += 1,
            }
        }
        voters
    }
}

/// The other voters, grouped by whether they accept writes, refuse them, or do not respond.
#[derive(Default)]
struct Voters {
    fit: Vec<Member>,
    unfit: usize,
    silent: usize,
}

impl Voters {
    fn successor(&self) -> Option<NodeId> {
        self.fit.iter().max_by_key(|member| member.matched).map(|member| member.id)
    }

    /// Whether another leader might be able to commit: this node needs voters that refuse writes for its quorum, but
    /// the voters that accept writes would form one together with those that this node cannot reach.
    fn may_do_better(&self) -> bool {
        let fit = self.fit.len() + 1;
        let is_majority = |count: usize| 2 * count > fit + self.unfit + self.silent;
        !is_majority(fit) && is_majority(fit + self.unfit) && is_majority(fit + self.silent)
    }
}
