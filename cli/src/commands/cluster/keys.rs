//! Implements `rekindle cluster key create` and `rotate` for encryption at rest, and the table of keys in `rekindle cluster status`.

use anyhow::{Context, Result};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::views::cluster::Status;
use rekindle_net::encryption::{self, NO_KEY};
use serde_json::json;

use crate::args::KeyCommand;

pub(super) fn run(command: &KeyCommand, output: &Output) -> Result<()> {
    let (file, id, advice) = match command {
        KeyCommand::Create { file } => (
            file,
            encryption::create_key_file(file),
            "give it to each node and agent with --key-file. Keep a copy: without it, their data and backups are lost",
        ),
        KeyCommand::Rotate { file } => (
            file,
            encryption::rotate_key_file(file),
            "copy the file to each node and agent, then restart them in any order; `rekindle cluster status` shows their keys. \
             Keep its later lines for earlier backups",
        ),
    };
    let (name, id) = (file.display().to_string(), id.with_context(|| format!("cannot write {}", file.display()))?);
    output.value(&json!({"key_file": name, "key": id}), |_| format!("{name} holds the new key {id}: {advice}"))
}

/// The key of each process; empty if none encrypts.
pub(super) fn table(status: &Status) -> String {
    let nodes = status.nodes.iter().map(|node| {
        (format!("node {}", node.id), node.itself.as_ref().map_or("", |itself| itself.key_fingerprint.as_str()))
    });
    let agents = status.agents.iter().map(|row| (format!("agent {}", row.agent), row.key_fingerprint.as_str()));
    let keys: Vec<(String, &str)> = nodes.chain(agents).collect();
    if keys.iter().all(|(_, key)| ["", NO_KEY].contains(key)) {
        return String::new();
    }
    let rows = keys.into_iter().map(|(process, key)| vec![process, shown(if key.is_empty() { "?" } else { key })]);
    format!("\n{}", tabulate(&["PROCESS", "ENCRYPTION KEY"], rows))
}
