//! Implements `rekindle stand-in play`, a JSON-lines worker that takes the place of a recorded role in a crash test. It sends the recorded
//! messages, and waits for each message that the role received.

use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::tracker::Message;

const RECEIVE: &str = r#"{"type":"receive","#;

fn script_path(directory: &Path, role: &str) -> PathBuf {
    directory.join(format!("{role}.jsonl"))
}

/// Stores the lines that a stand-in for the role writes. Payloads keep their bytes, and so their digits and the order of their keys.
pub(super) fn write_script(directory: &Path, role: &str, messages: &[Message]) -> io::Result<()> {
    let line = |Message { is_sent, peer, label, payload }: &Message| {
        let (peer, label) = (json!(peer), json!(label));
        let payload = if payload.is_empty() { "null".into() } else { String::from_utf8_lossy(payload) };
        if *is_sent {
            format!("{{\"type\":\"send\",\"to\":{peer},\"label\":{label},\"payload\":{payload}}}\n")
        } else {
            format!("{RECEIVE}\"from\":{peer}}}\n")
        }
    };
    std::fs::write(script_path(directory, role), messages.iter().map(line).collect::<String>())
}

/// Replays a role's script from the directory. `ends`: the recorded session ran to completion.
pub fn play(directory: &Path, ends: bool) -> Result<ExitCode> {
    let role = std::env::var("REKINDLE_ROLE").context("only an agent starts this command")?;
    // A role that never started in the recorded session has no script.
    let script = std::fs::read_to_string(script_path(directory, &role)).unwrap_or_default();
    let mut input = io::stdin().lock().lines().map_while(Result::ok);
    let is_message = |line: &String| serde_json::from_str::<Value>(line).is_ok_and(|line| line["type"] == "message");
    for line in script.lines() {
        writeln!(io::stdout(), "{line}")?;
        if line.starts_with(RECEIVE) {
            input.find(is_message).context("the agent is gone")?;
        }
    }
    if !ends {
        // An exit in the middle of the protocol would count as a failure.
        input.for_each(drop);
    }
    Ok(ExitCode::SUCCESS)
}
