//! Dispatches the subcommands of `rekindle cluster`, and implements `cluster status` and `cluster secret`.

pub(crate) mod agent;
mod checkpoints;
mod config;
pub(crate) mod health;
mod keys;
mod level;
pub(crate) mod members;
pub(crate) mod node;
mod node_command;
mod rebuild;
mod rotation;
mod snapshots;
pub(crate) mod tls;
mod tokens;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_console::views::cluster::{Node, Status};
use rekindle_net::secret::ClusterSecret;
use serde::Serialize;

use super::{block_on, client};
use crate::args::{Cluster, Global};

pub(crate) fn run(cluster: &Cluster, global: &Global, output: &Output) -> Result<ExitCode> {
    match cluster {
        Cluster::Status { stale } => status(*stale, global, output)?,
        Cluster::Members { stale } => members::list(*stale, global, output)?,
        Cluster::Add { endpoint, newcomer } => members::add(endpoint, newcomer, global, output)?,
        Cluster::Promote { node } => members::promote(*node, global, output)?,
        Cluster::Remove { node } => members::remove(*node, global, output)?,
        Cluster::Replace { node, at, newcomer } => members::replace(*node, at.as_deref(), newcomer, global, output)?,
        Cluster::TransferLeader { to } => members::transfer(*to, global, output)?,
        Cluster::Level { raise } => level::run(*raise, global, output)?,
        Cluster::Snapshot(command) => snapshots::run(command, global, output)?,
        Cluster::Secret { file } => secret(file, output)?,
        Cluster::RotateSecret(step) => rotation::run(step, global, output)?,
        Cluster::Rebuild(args) => rebuild::run(args, global, output)?,
        Cluster::Key(command) => keys::run(command, output)?,
        Cluster::Token(command) => tokens::run(command, global, output)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Serialize)]
struct Created<'a> {
    secret_file: &'a Path,
}

fn secret(file: &Path, output: &Output) -> Result<()> {
    ClusterSecret::generate().write(file)?;
    output.value(&Created { secret_file: file }, |made| {
        let file = made.secret_file.display();
        format!(
            "{file} holds the secret of a new cluster: give it to each of its nodes and agents, with --secret-file\n"
        )
    })
}

fn status(stale: bool, global: &Global, output: &Output) -> Result<()> {
    let status = block_on(async {
        let client = client(global)?;
        let fetched = Status::fetch(&client, stale).await;
        // The command fails without a leader, but a person still needs to see why there is none.
        if let Err(error) = &fetched
            && output.is_text()
            && let Some(known) = Status::without_leader(&client, error).await
        {
            output.value(&known, text)?;
        }
        fetched
    })?;
    output.value(&status, text)
}

fn text(status: &Status) -> String {
    let leader = status.leader_id.map_or_else(|| "no leader known".to_owned(), |id| format!("leader is node {id}"));
    let head = format!(
        "{leader}, term {}, log up to {}, applied up to {}, feature level {} (answer of node {}, version {})\n\n",
        status.term, status.last_log_index, status.applied_index, status.level, status.node_id, status.version
    );
    let heads = [
        "NODE",
        "ENDPOINT",
        "ROLE",
        "LAST LOG INDEX",
        "HEARD",
        "SAYS",
        "TERM",
        "LOG",
        "APPLIED",
        "UP",
        "VERSION",
        "MAX LEVEL",
    ];
    let nodes = tabulate(&heads, status.nodes.iter().map(row));
    let verdict = status.verdict.as_ref().map_or_default(|verdict| verdict.text() + "\n\n");
    format!("{head}{verdict}{nodes}\n{}{}", agent::table(&status.agents), keys::table(status))
}

/// A table row: the cluster's view of a node, then the node's own report.
fn row(node: &Node) -> Vec<String> {
    let number = |number: Option<u64>| number.map_or_else(|| "?".to_owned(), |number| number.to_string());
    let ago = |ms: u64| format!("{:.1} s", Duration::from_millis(ms).as_secs_f64());
    let itself = node.itself.as_ref();
    vec![
        node.id.to_string(),
        node.endpoint.clone(),
        node.role.to_owned(),
        number(node.matched_index),
        node.heard_ms_ago.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", ago(ms))),
        itself.map_or_else(|| node.error.clone().unwrap_or_default(), |itself| itself.role.to_owned()),
        number(itself.map(|itself| itself.term)),
        number(itself.map(|itself| itself.last_log_index)),
        number(itself.map(|itself| itself.applied_index)),
        itself.map_or_else(|| "-".to_owned(), |itself| ago(itself.up_ms)),
        itself.map_or_else(|| "?".to_owned(), |itself| itself.version.clone()),
        number(itself.map(|itself| itself.highest_level.into())),
    ]
}
