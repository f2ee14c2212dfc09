//! Fetches the status of the cluster and of each node, and defines its JSON form.

use std::collections::BTreeMap;

use anyhow::Result;
use rekindle_model::cluster::access::Permission;
use rekindle_proto::convert::closed::{EnumError, NodeRole, WireEnum};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;

use super::agent;
use super::verdict::Verdict;

/// The cluster and its agents.
#[derive(Serialize)]
pub struct Status {
    pub node_id: u64,
    pub leader_id: Option<u64>,
    pub term: u64,
    pub last_log_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub nodes: Vec<Node>,
    pub agents: Vec<agent::Row>,
    pub version: String,
    pub cluster: String,
    /// The caller's permission; absent from nodes of an earlier release.
    pub right: Option<&'static str>,
    /// The prefix of the session names that the permission applies to.
    pub sessions: String,
    /// The feature level in force.
    pub level: u32,
    /// The conditions that block raising the level, according to the leader.
    pub level_waits_for: Vec<String>,
    /// Absent from nodes of an earlier release.
    pub verdict: Option<Verdict>,
}

#[derive(Serialize)]
pub struct Node {
    pub id: u64,
    pub endpoint: String,
    /// The role according to the responding node; also `unreachable` if the node does not respond to this command.
    pub role: &'static str,
    /// The last replicated index, according to the leader.
    pub matched_index: Option<u64>,
    /// Whether it answers this command.
    pub reachable: bool,
    /// The time since the leader last received a message from this node.
    pub heard_ms_ago: Option<u64>,
    /// The node's own report.
    pub itself: Option<NodeSelfReport>,
    /// Why there is no such report.
    pub error: Option<String>,
}

/// A node's status as the node itself reports it.
#[derive(Serialize)]
pub struct NodeSelfReport {
    pub role: &'static str,
    pub leader_id: Option<u64>,
    pub term: u64,
    pub last_log_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub up_ms: u64,
    pub version: String,
    /// The highest feature level that it supports.
    pub highest_level: u32,
    /// Of its encryption key, or `none`. Absent from an earlier release.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key_fingerprint: String,
}

impl TryFrom<v1::Status> for NodeSelfReport {
    type Error = EnumError;

    fn try_from(status: v1::Status) -> Result<Self, EnumError> {
        Ok(NodeSelfReport {
            role: NodeRole::from_wire(status.role)?.word(),
            leader_id: known(status.leader_id),
            term: status.term,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            up_ms: status.up_ms,
            version: status.version,
            highest_level: status.highest_level,
            key_fingerprint: status.key_fingerprint,
        })
    }
}

fn known(leader: u64) -> Option<u64> {
    (leader > 0).then_some(leader)
}

/// Combines the cluster's view of a node with its own report.
fn node(node: v1::Node, says: Option<Result<v1::Status, String>>) -> Result<Node, EnumError> {
    let says = says.unwrap_or_else(|| Err("it was not queried".to_owned()));
    let says = says.and_then(|status| {
        if status.node_id == node.id {
            return NodeSelfReport::try_from(status).map_err(|error| error.to_string());
        }
        Err(format!("node {} of cluster `{}` answers there", status.node_id, status.cluster))
    });
    let believed = NodeRole::from_wire(node.role)?;
    Ok(Node {
        id: node.id,
        endpoint: node.endpoint,
        role: if says.is_ok() { believed } else { NodeRole::Unreachable }.word(),
        matched_index: node.matched_index,
        reachable: says.is_ok(),
        heard_ms_ago: node.heard_ms_ago,
        error: says.as_ref().err().cloned(),
        itself: says.ok(),
    })
}

impl Status {
    /// Queries the cluster and each of its nodes.
    pub async fn fetch(client: &Client, stale: bool) -> Result<Self> {
        let status = client.get_status(v1::GetStatusRequest { stale, ..Default::default() }).await?;
        Status::complete(client, status).await
    }

    /// If `error` means that no leader has answered: the view of the node that knows most, whose verdict is an outage.
    pub async fn without_leader(client: &Client, error: &anyhow::Error) -> Option<Self> {
        let error = error.downcast_ref::<ClientError>().filter(|it| matches!(it, ClientError::NoLeader { .. }))?;
        let answers = client.statuses(false).await.into_iter().filter_map(|(_, answer)| answer.ok());
        let best = answers.max_by_key(|status| (status.term, status.node_id == status.leader_id))?;
        let status = Status::complete(client, best).await.ok()?;
        Some(Status { verdict: Some(Verdict::without_leader(status.verdict, &error.to_string())), ..status })
    }

    /// Adds the report of each node.
    async fn complete(client: &Client, status: v1::Status) -> Result<Self> {
        // A node with an empty data directory knows no members, not even itself.
        let says = match client.for_endpoints(status.nodes.iter().map(|node| &node.endpoint)) {
            Ok(nodes) => nodes.statuses(false).await.into_iter().collect(),
            Err(_) => BTreeMap::new(),
        };
        Ok(Status::new(status, says)?)
    }

    fn new(status: v1::Status, mut says: BTreeMap<String, Result<v1::Status, String>>) -> Result<Self, EnumError> {
        let own_report = |node: &v1::Node| says.get(&node.endpoint)?.as_ref().ok().filter(|it| it.node_id == node.id);
        let voters = status.nodes.iter().filter(|node| node.role() != v1::NodeRole::Learner);
        let verdict = Verdict::of(&status, &voters.filter_map(own_report).collect::<Vec<_>>());
        let nodes = status.nodes.into_iter().map(|known| {
            let said = says.remove(&known.endpoint);
            node(known, said)
        });
        Ok(Status {
            node_id: status.node_id,
            leader_id: known(status.leader_id),
            term: status.term,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            nodes: nodes.collect::<Result<_, _>>()?,
            agents: status.agents.into_iter().map(agent::Row::try_from).collect::<Result<_, _>>()?,
            version: status.version,
            cluster: status.cluster,
            right: Permission::from_wire(status.right).ok().map(WireEnum::word),
            sessions: status.sessions,
            level: status.level,
            level_waits_for: status.level_waits_for,
            verdict,
        })
    }
}
