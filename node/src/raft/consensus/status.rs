//! Translates openraft's metrics into leadership and replication progress.

use std::time::Duration;

use futures::FutureExt;
use futures::future::join;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{BasicNode, Instant as _, ServerState};
use rekindle_model::ids::NodeId;
use rekindle_proto::status::LeaderHint;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::raft::types::{Raft, TypeConfig};
use crate::state::leadership::{Leadership, Member, Progress};

const ISOLATION_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the task that publishes the leader, and whether this node leads without a quorum.
pub(super) fn follow(raft: &Raft) -> (JoinHandle<()>, watch::Receiver<Leadership>, watch::Receiver<bool>) {
    let (leadership_tx, leadership) = watch::channel(Leadership::Unknown);
    let (isolated_tx, isolated) = watch::channel(false);
    let leader = follow_leadership(raft.clone(), leadership_tx);
    let isolation = follow_isolation(raft.clone(), leadership.clone(), isolated_tx);
    (tokio::spawn(join(leader, isolation).map(drop)), leadership, isolated)
}

async fn follow_leadership(raft: Raft, leadership_tx: watch::Sender<Leadership>) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = leadership(&metrics.borrow_watched());
        leadership_tx.send_if_modified(|known| {
            let changed = *known != now;
            if changed {
                tracing::info!(leadership = ?now, "leadership changed");
                *known = now;
            }
            changed
        });
        if metrics.changed().await.is_err() {
            leadership_tx.send_replace(Leadership::Unknown);
            return;
        }
    }
}

fn leadership(metrics: &RaftServerMetrics<TypeConfig>) -> Leadership {
    if metrics.state == ServerState::Leader {
        return Leadership::Leading { term: metrics.vote.leader_id.term };
    }
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id);
    let node = leader.and_then(|leader| metrics.membership_config.membership().get_node(&leader));
    match leader.zip(node) {
        Some((id, node)) => Leadership::Following(LeaderHint { id: NodeId(id), endpoint: node.addr.clone() }),
        None => Leadership::Unknown,
    }
}

/// A leader without a quorum does not step down, because no node can tell it of a successor.
async fn follow_isolation(raft: Raft, mut leadership: watch::Receiver<Leadership>, isolated_tx: watch::Sender<bool>) {
    let leads = |now: &Leadership| matches!(now, Leadership::Leading { .. });
    while leadership.wait_for(leads).await.is_ok() {
        tokio::time::sleep(ISOLATION_INTERVAL).await;
        let is_isolated = leads(&leadership.borrow()) && !has_quorum(&raft);
        isolated_tx.send_if_modified(|known| std::mem::replace(known, is_isolated) != is_isolated);
    }
}

/// Whether a majority has answered this leader within the last few election timeouts.
pub(super) fn has_quorum(raft: &Raft) -> bool {
    had_quorum_within(raft, Duration::from_millis(4 * raft.config().election_timeout_max))
}

pub(super) fn had_quorum_within(raft: &Raft, recently: Duration) -> bool {
    let metrics = raft.metrics();
    let now = metrics.borrow_watched();
    let is_only_voter = now.membership_config.voter_ids().eq([now.id]);
    is_only_voter || now.last_quorum_acked.is_some_and(|at| at.elapsed() < recently)
}

pub(super) fn progress(raft: &Raft) -> Progress {
    let metrics = raft.metrics().borrow_watched().clone();
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let matched = |id: &u64| {
        let log_id = metrics.replication.as_ref().and_then(|replication| replication.get(id));
        log_id.map(|log_id| log_id.map_or(0, |log_id| log_id.index))
    };
    let heard = |id: &u64| {
        let at = metrics.heartbeat.as_ref().and_then(|heartbeat| *heartbeat.get(id)?);
        at.map(|at| at.elapsed())
    };
    let member = |(id, node): (&u64, &BasicNode)| Member {
        id: NodeId(*id),
        endpoint: node.addr.clone(),
        voter: voters.contains(id),
        matched: matched(id),
        heard: heard(id),
    };
    Progress {
        term: metrics.current_term,
        leader: metrics.current_leader.map(NodeId),
        last_log: metrics.last_log_index.unwrap_or(0),
        snapshot: metrics.snapshot.map_or(0, |log_id| log_id.index),
        members: membership.nodes().map(member).collect(),
        changing: membership.get_joint_config().len() > 1,
    }
}
