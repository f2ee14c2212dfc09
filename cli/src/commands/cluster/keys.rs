//! `rekindle cluster key …`

use anyhow::{Context, Result};
use rekindle_console::terminal::output::Output;
use rekindle_net::encryption;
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
            "copy the file to each node and agent, then restart them. Keep its later lines for earlier backups",
        ),
    };
    let (name, id) = (file.display().to_string(), id.with_context(|| format!("cannot write {}", file.display()))?);
    output.value(&json!({"key_file": name, "key": id}), |_| format!("{name} holds the new key {id}: {advice}"))
}
