//! Implements `rekindle session checkpoint`, which asks one or all roles of a session to save a checkpoint, and waits until no failure can
//! roll them back past it. It then prints the stable line.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use rekindle_console::runtime::block_on;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::args::Global;
use crate::commands::client;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Saved<'a> {
    session: &'a str,
    stable: BTreeMap<String, u64>,
}

pub(super) fn run(session: &str, role: Option<&str>, global: &Global, output: &Output) -> Result<ExitCode> {
    let stable = block_on(await_stable_line(session, role, global))?;
    output.value(&Saved { session, stable }, |saved| {
        let places = saved.stable.iter().map(|(role, position)| format!("{} at {position}", shown(role)));
        let places = places.collect::<Vec<_>>().join(", ");
        format!("after any failure, session {} resumes from here or later: {places}", shown(session))
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn await_stable_line(session: &str, role: Option<&str>, global: &Global) -> Result<BTreeMap<String, u64>> {
    let client = client(global)?;
    let end = Instant::now() + global.timeout;
    let role = role.unwrap_or_default().to_owned();
    let request = v1::SaveSessionRequest { session: session.to_owned(), role, ..Default::default() };
    let mut reply = client.save_session(request.clone()).await?;
    let poll = v1::SaveSessionRequest { poll: true, generation: reply.generation, ..request };
    while !reply.is_stable {
        if Instant::now() >= end {
            bail!("session {} has not checkpointed in time: {}", shown(session), obstacle(&reply.waits_for));
        }
        sleep(POLL_INTERVAL).await;
        reply = client.save_session(poll.clone()).await?;
    }
    Ok(reply.stable.into_iter().collect())
}

fn obstacle(roles: &[String]) -> String {
    if roles.is_empty() {
        return "no agent has answered\nhint: the request stays in effect; `rekindle agent list` shows the agents"
            .to_owned();
    }
    format!(
        "waiting for `{}`\nhint: the request stays in effect. A role saves at its next `ctx.checkpoint` or border, and \
         `rekindle session show` shows what it waits for; `--timeout` waits longer",
        shown(&roles.join("`, `"))
    )
}
