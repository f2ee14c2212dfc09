//! Implements `rekindle health`, a container's health check: it tests that the nodes are serving, or that an agent is live.

use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::terminal::output::Output;
use rekindle_console::views::cluster::Status;
use rekindle_console::views::verdict::Verdict;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;

use crate::args::Global;
use crate::commands::{block_on, client};

/// The exit status for an unhealthy node or agent; the same as for a cluster without a leader.
const NOT_SERVING: u8 = 4;

#[derive(Serialize)]
struct Health {
    healthy: bool,
    checks: Vec<Check>,
}

#[derive(Serialize)]
struct Check {
    /// An endpoint, or the name of an agent.
    of: String,
    healthy: bool,
    /// The result, as a sentence.
    says: String,
}

pub(crate) fn run(agent: Option<&str>, global: &Global, output: &Output) -> Result<ExitCode> {
    let checks = block_on(async {
        let client = client(global)?;
        match agent {
            Some(agent) => Ok(vec![check_agent(agent, &client).await?]),
            None => Ok(nodes(&client).await),
        }
    })?;
    let health = Health { healthy: checks.iter().all(|check| check.healthy), checks };
    output.value(&health, |health| {
        let lines: Vec<_> = health.checks.iter().map(|check| format!("{}: {}", check.of, check.says)).collect();
        lines.join("\n")
    })?;
    Ok(if health.healthy { ExitCode::SUCCESS } else { ExitCode::from(NOT_SERVING) })
}

/// `health --strict`
pub(crate) fn run_strict(global: &Global, output: &Output) -> Result<ExitCode> {
    let status = block_on(async {
        let client = client(global)?;
        match Status::fetch(&client, false).await {
            Ok(status) => Ok(status),
            Err(error) => Status::without_leader(&client, &error).await.ok_or(error),
        }
    })?;
    let verdict =
        status.verdict.context("the leader's release gives no verdict\nhint: upgrade the nodes, or omit --strict")?;
    output.value(&verdict, Verdict::text)?;
    Ok(if verdict.can_work { ExitCode::SUCCESS } else { ExitCode::from(NOT_SERVING) })
}

/// A node is healthy while it is a leader with a quorum, or has caught up with one.
async fn nodes(client: &Client) -> Vec<Check> {
    let statuses = client.statuses(false).await;
    let check = |(of, status): (String, Result<v1::Status, String>)| match status {
        Ok(status) if status.leader_id == 0 => Check { of, healthy: false, says: "knows of no leader".to_owned() },
        Ok(status) if !status.not_ready.is_empty() => Check { of, healthy: false, says: status.not_ready },
        Ok(status) => {
            let says = format!("node {} is ready, node {} leads", status.node_id, status.leader_id);
            Check { of, healthy: true, says }
        }
        Err(why) => Check { of, healthy: false, says: format!("no answer ({why})") },
    };
    statuses.into_iter().map(check).collect()
}

/// An agent is healthy while the cluster considers it live.
async fn check_agent(name: &str, client: &Client) -> Result<Check> {
    let status = client.get_status(v1::GetStatusRequest::default()).await?;
    let live = status.agents.iter().any(|agent| agent.id == name && agent.live);
    let says = if live { "holds its lease" } else { "holds no lease: the cluster assigns it no roles" };
    Ok(Check { of: name.to_owned(), healthy: live, says: says.to_owned() })
}
