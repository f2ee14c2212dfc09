//! Implements `rekindle cluster members`, and the commands that add, replace, promote or remove a node, or transfer the leadership.

use std::time::Duration;

use anyhow::{Context, Result};
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::convert::closed::{EnumError, NodeRole, WireEnum};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, normalise};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::node_command;
use crate::args::{Global, JoinFlags};
use crate::commands::{block_on, client};

/// How often a node that is catching up is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct Members {
    leader_id: Option<u64>,
    last_log_index: u64,
    members: Vec<Member>,
}

#[derive(Serialize)]
struct Member {
    id: u64,
    endpoint: String,
    role: &'static str,
    votes: bool,
    matched_index: Option<u64>,
    heard_ms_ago: Option<u64>,
}

impl TryFrom<v1::Node> for Member {
    type Error = EnumError;

    fn try_from(node: v1::Node) -> Result<Self, EnumError> {
        let v1::Node { id, endpoint, role, matched_index, heard_ms_ago } = node;
        let role = NodeRole::from_wire(role)?;
        Ok(Member { id, endpoint, role: role.word(), votes: role != NodeRole::Learner, matched_index, heard_ms_ago })
    }
}

pub(super) fn list(stale: bool, global: &Global, output: &Output) -> Result<()> {
    let request = v1::GetStatusRequest { stale, ..Default::default() };
    let status = block_on(async { Ok(client(global)?.get_status(request).await?) })?;
    let members = Members {
        leader_id: Some(status.leader_id).filter(|id| *id > 0),
        last_log_index: status.last_log_index,
        members: status.nodes.into_iter().map(Member::try_from).collect::<Result<_, _>>()?,
    };
    output.value(&members, |members| {
        let rows = members.members.iter().map(|member| {
            let votes = if member.votes { "yes" } else { "not yet" };
            let matched = member.matched_index.map_or_else(|| "?".to_owned(), |index| index.to_string());
            vec![member.id.to_string(), member.endpoint.clone(), member.role.to_owned(), votes.to_owned(), matched]
        });
        tabulate(&["NODE", "ENDPOINT", "ROLE", "VOTES", "LAST LOG INDEX"], rows)
    })
}

/// The result of a membership change.
#[derive(Serialize)]
struct Changed {
    node: u64,
    votes: bool,
}

pub(super) fn add(endpoint: &str, newcomer: &JoinFlags, global: &Global, output: &Output) -> Result<()> {
    block_on(async {
        let client = client(global)?;
        let node = client.add_node(endpoint).await?;
        await_new_node(&client, node, endpoint, newcomer, global, output).await
    })
}

pub(super) fn replace(
    node: u64,
    at: Option<&str>,
    newcomer: &JoinFlags,
    global: &Global,
    output: &Output,
) -> Result<()> {
    block_on(async {
        let client = client(global)?;
        let endpoint = if let Some(at) = at {
            at.to_owned()
        } else {
            // Put the endpoint in the request, so that a retry is idempotent.
            let status = client.get_status(v1::GetStatusRequest::default()).await?;
            let known = status.nodes.into_iter().find(|known| known.id == node);
            known
                .with_context(|| {
                    format!("the cluster has no node {node}\nhint: `rekindle cluster members` lists them")
                })?
                .endpoint
        };
        let new = client.replace_node(node, &endpoint).await?;
        say(&format!("node {node} is no longer a member"));
        await_new_node(&client, new, &endpoint, newcomer, global, output).await
    })
}

/// Prints how to start a node that was added, and waits until it is a voter.
async fn await_new_node(
    client: &Client,
    node: u64,
    endpoint: &str,
    newcomer: &JoinFlags,
    global: &Global,
    output: &Output,
) -> Result<()> {
    let endpoint = &normalise(endpoint)?;
    // This client's endpoints may be dead, replaced, or reachable only from here.
    let members = client.get_status(v1::GetStatusRequest::default()).await?.nodes;
    let through: Vec<String> = members.into_iter().map(|member| member.endpoint).filter(|it| it != endpoint).collect();
    let command = node_command::joining(node, endpoint, &through, global);
    say(&format!("node {node} is registered; start it on its host, with an empty data directory:\n  {command}"));
    let votes = !newcomer.no_wait;
    if votes {
        follow(client, None, endpoint).await?;
    }
    output.value(&Changed { node, votes }, |changed| {
        if changed.votes { format!("node {node} is a voter") } else { format!("node {node} can be started") }
    })
}

/// Reports a new node's progress until it is a voter. Returns whether anything was reported.
///
/// A node that joins under another leader than the one that reserved its id gets a different id, so it is identified by
/// its endpoint until it has joined.
pub(crate) async fn follow(client: &Client, node: Option<u64>, endpoint: &str) -> Result<bool> {
    let mut said = String::new();
    loop {
        let news = match client.get_status(v1::GetStatusRequest::default()).await {
            Ok(status) => match progress(&status, node, endpoint)? {
                Progress::Votes => return Ok(!said.is_empty()),
                Progress::Gone => anyhow::bail!("the node at {endpoint} was removed before it became a voter"),
                Progress::On(news) => news,
            },
            // Progress resumes once there is a leader again.
            Err(error @ ClientError::NoLeader { .. }) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if news != said {
            say(&news);
            said = news;
        }
        sleep(POLL_INTERVAL).await;
    }
}

enum Progress {
    Gone,
    On(String),
    Votes,
}

fn progress(status: &v1::Status, node: Option<u64>, endpoint: &str) -> Result<Progress> {
    let meant = |known: &&v1::Node| node.map_or(known.endpoint == endpoint, |node| known.id == node);
    let Some(node) = status.nodes.iter().find(meant) else { return Ok(Progress::Gone) };
    let (id, end) = (node.id, status.last_log_index);
    if NodeRole::from_wire(node.role)? != NodeRole::Learner {
        return Ok(Progress::Votes);
    }
    Ok(Progress::On(match node.matched_index {
        None | Some(0) => format!("node {id} at {endpoint} has not been reached yet"),
        // Report in steps of 10 %, to bound the number of messages.
        Some(matched) if matched * 10 < end * 9 => {
            format!("node {id} has {} % of the log", matched * 10 / end * 10)
        }
        Some(_) => format!("node {id} has the log, and becomes a voter once it has kept up for a while"),
    }))
}

pub(super) fn promote(node: u64, global: &Global, output: &Output) -> Result<()> {
    block_on(async { Ok(client(global)?.promote_node(node).await?) })?;
    output.value(&Changed { node, votes: true }, |_| format!("node {node} is a voter"))
}

pub(super) fn remove(node: u64, global: &Global, output: &Output) -> Result<()> {
    block_on(async { Ok(client(global)?.remove_node(node).await?) })?;
    output.value(&Changed { node, votes: false }, |_| {
        format!("node {node} is no longer a member; if it is running, it exits by itself")
    })
}

pub(super) fn transfer(to: Option<u64>, global: &Global, output: &Output) -> Result<()> {
    let leader_id = block_on(async { Ok(client(global)?.transfer_leader(to).await?) })?;
    output.value(&json!({"leader_id": leader_id}), |_| format!("node {leader_id} leads"))
}
