//! `rekindle outside`: the worker of an external role.
//!
//! It sends the signals that `session signal` has committed, in order, and logs the messages that it receives. Its n-th
//! message is always the n-th signal, so a restarted process resumes from any position and sends the same messages.

use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rekindle_launch::signals::{self, ExternalMessage, SignalReply, SignalRequest};
use rekindle_net::backoff::Backoff;
use rekindle_protocol::image::{Direction, Edge, StateId};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::RoleProgram;
use crate::runtime::block_on;

/// Initial delay between polls for a signal.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct Start {
    role: String,
    sent: u64,
    state: String,
}

#[derive(Deserialize)]
struct Message {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    from: String,
    #[serde(default)]
    label: String,
    #[serde(default)]
    payload: Option<Box<RawValue>>,
}

/// Runs the worker. `program` is a [`RoleProgram`] as JSON.
pub fn run(program: &str) -> Result<ExitCode> {
    let program: RoleProgram = serde_json::from_str(program)
        .context("the argument of `rekindle outside` is not valid; only a deployment file starts this command")?;
    let own = |variable: &str| {
        std::env::var(variable).with_context(|| format!("`{variable}` is not set: only an agent starts this command"))
    };
    let (session, generation, socket) =
        (own("REKINDLE_SESSION")?, own("REKINDLE_GENERATION")?.parse()?, own(signals::SOCKET_VARIABLE)?);
    let mut lines = io::stdin().lock().lines();
    let start: Start = serde_json::from_str(&lines.next().context("no start line")??)?;
    let states = || (0..).map(StateId).zip(&program.machine.states);
    let (mut state, _) = states().find(|(_, state)| state.name == start.state).context("no such state")?;
    let mut question = SignalRequest { session, generation, role: start.role, after: start.sent };
    block_on(async {
        loop {
            let edges = program.machine.state(state).map_or(&[][..], |state| &state.edges);
            let Some(first) = edges.first() else { return Ok(ExitCode::SUCCESS) };
            let taken = if first.action.direction == Direction::Send {
                let edge = say(&socket, &question, edges, &program.roles).await?;
                question.after += 1;
                edge
            } else {
                hear(&mut lines, edges, &program.roles, &socket, &question).await?
            };
            state = taken.to;
        }
    })
}

/// Waits for the next signal, and sends it.
async fn say<'a>(socket: &str, question: &SignalRequest, edges: &'a [Edge], roles: &[String]) -> Result<&'a Edge> {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut complained = false;
    loop {
        // Retry if the agent does not respond.
        if let Ok(SignalReply { next: Some(ExternalMessage { to, label, payload }), .. }) =
            signals::ask(socket, question).await
        {
            let meant = |edge: &&Edge| edge.action.label == label && roles.get(edge.action.peer.index()) == Some(&to);
            if let Some(edge) = edges.iter().find(meant) {
                let payload = RawValue::from_string(payload)?;
                write_line(&json!({"type": "send", "to": to, "label": label, "payload": payload}))?;
                return Ok(edge);
            }
            if !std::mem::replace(&mut complained, true) {
                let text =
                    format!("the protocol does not allow `{label}` to {to} now, so this signal will never be sent");
                write_line(&json!({"type": "log", "text": text}))?;
            }
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

/// The number of the role's current question, which `session signal --after` takes.
async fn number(socket: &str, question: &SignalRequest) -> u64 {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        if let Ok(answer) = signals::ask(socket, question).await {
            return question.after + answer.skipped_questions;
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

/// Waits for the next message to this role, and logs it with its number: logs arrive late, and an answer must be able to name the
/// question that it is for.
async fn hear<'a>(
    lines: &mut impl Iterator<Item = io::Result<String>>,
    edges: &'a [Edge],
    roles: &[String],
    socket: &str,
    question: &SignalRequest,
) -> Result<&'a Edge> {
    write_line(&json!({"type": "receive"}))?;
    loop {
        let Some(line) = lines.next() else { bail!("the agent closed the worker's input") };
        let Message { kind, from, label, payload } = serde_json::from_str(&line?)?;
        if kind != "message" {
            continue;
        }
        let payload = payload.map_or_else(|| "null".to_owned(), |payload| payload.get().to_owned());
        let number = number(socket, question).await;
        write_line(&json!({"type": "log", "text": format!("[after {number}] {from}: {label} {payload}")}))?;
        let meant = |edge: &&Edge| edge.action.label == label && roles.get(edge.action.peer.index()) == Some(&from);
        return edges.iter().find(meant).context("received a message that the protocol does not allow here");
    }
}

fn write_line(line: &serde_json::Value) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{line}")?;
    output.flush()
}
