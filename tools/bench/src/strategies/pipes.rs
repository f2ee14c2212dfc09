//! Runs the same workers without Rekindle: over plain pipes, with one thread per worker that forwards its messages.

use std::collections::{HashMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

/// Messages in flight, by sender and receiver.
type Channels = Arc<(Mutex<HashMap<(String, String), VecDeque<Message>>>, Condvar)>;

/// A label and a payload.
type Message = (String, Value);

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line {
    Send { to: String, label: String, payload: Value },
    Receive { from: String },
}

/// Runs the workload, and returns its duration.
pub(super) fn run(roles: &[String], plan: &Path) -> Result<Duration> {
    let begin = Instant::now();
    let channels = Channels::default();
    let mut workers = Vec::new();
    for role in roles {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["bench", "part", "--plan"])
            .arg(plan)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start a worker")?;
        let (role, channels) = (role.clone(), Arc::clone(&channels));
        let (input, output) = (child.stdin.take(), child.stdout.take());
        workers.push((child, std::thread::spawn(move || hand_on(&role, &channels, input?, output?))));
    }
    for (mut child, thread) in workers {
        let ended: std::io::Result<_> = Child::wait(&mut child);
        ensure!(ended?.success() && thread.join().is_ok(), "a worker failed although no crash was injected");
    }
    Ok(begin.elapsed())
}

/// Serves one worker until it has ended.
fn hand_on(
    role: &str,
    channels: &Channels,
    mut input: std::process::ChildStdin,
    output: std::process::ChildStdout,
) -> Option<()> {
    let (messages, arrived) = &**channels;
    writeln!(input, "{}", json!({"type": "start", "role": role})).ok()?;
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let mut messages = messages.lock().unwrap_or_else(PoisonError::into_inner);
        match serde_json::from_str(&line).ok()? {
            Line::Send { to, label, payload } => {
                messages.entry((role.to_owned(), to)).or_default().push_back((label, payload));
                arrived.notify_all();
            }
            Line::Receive { from } => {
                let channel = (from, role.to_owned());
                let (label, payload) = loop {
                    match messages.get_mut(&channel).and_then(VecDeque::pop_front) {
                        Some(message) => break message,
                        None => messages = arrived.wait(messages).unwrap_or_else(PoisonError::into_inner),
                    }
                };
                drop(messages);
                writeln!(
                    input,
                    "{}",
                    json!({"type": "message", "from": channel.0, "label": label, "payload": payload})
                )
                .ok()?;
            }
        }
    }
    Some(())
}
