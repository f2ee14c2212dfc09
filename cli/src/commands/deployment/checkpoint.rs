//! `rekindle session checkpoint`: makes roles checkpoint at the same border.
//!
//! The border must be ahead of every role when the request reaches it, and the roles' speed is unknown. The command
//! therefore picks a border slightly beyond what they cover during one request, and a further one if that was too
//! close.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::args::Global;
use crate::commands::client;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for storing the checkpoints once all roles have passed a border.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// A session's progress at one moment.
struct Sample<'a> {
    session: v1::Session,
    /// Only this role must checkpoint; the cluster determines which others that requires.
    role: Option<&'a str>,
    /// The furthest border that a role has passed.
    border: u64,
}

impl<'a> Sample<'a> {
    async fn at(client: &Client, session: &str, role: Option<&'a str>) -> Result<Self> {
        let session = client.get_session(session, false).await?;
        let border = session.roles.iter().filter_map(|role| role.now.as_ref()).map(|now| now.border).max();
        Ok(Sample { border: border.unwrap_or(0), role, session })
    }

    /// The roles that must checkpoint.
    fn roles(&self) -> impl Iterator<Item = &v1::Role> {
        self.session.roles.iter().filter(|role| self.role.is_none_or(|wanted| wanted == role.name))
    }

    /// The roles that have advanced since `earlier`, but whose stable position is still before where they were then.
    fn behind<'b>(&'b self, earlier: &'b Sample<'_>) -> impl Iterator<Item = &'b v1::Role> {
        let position = |role: &v1::Role| role.now.as_ref().map(|now| now.position);
        self.roles().zip(earlier.roles()).filter_map(move |(role, before)| {
            let (now, then) = (position(role)?, position(before)?);
            (!role.done && now > then && role.stable_position < then).then_some(role)
        })
    }

    /// Whether the roles have made progress, and all of it is stable.
    fn is_all_stable(&self) -> bool {
        let is_stable = |role: &v1::Role| role.now.as_ref().is_some_and(|now| now.position == role.stable_position);
        self.stable() > 0 && self.roles().all(is_stable)
    }

    fn stable(&self) -> u64 {
        self.roles().map(|role| role.stable_position).sum()
    }
}

pub(crate) async fn checkpoint(
    session: &str,
    role: Option<&str>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Saved<'a> {
        session: &'a str,
        stable: BTreeMap<&'a str, u64>,
    }
    let client = client(global)?;
    let end = Instant::now() + global.timeout;
    let first = Sample::at(&client, session, role).await?;
    let asked = Sample::at(&client, session, role).await?;
    let mut ahead = 2 + 4 * asked.border.saturating_sub(first.border);
    let mut border = asked.border + ahead;
    ask(&client, &asked, border).await?;
    let mut passed: Option<Instant> = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let now = Sample::at(&client, session, role).await?;
        if now.session.ended_at_ms > 0 {
            bail!("session {session} has ended");
        }
        if now.is_all_stable() || (now.stable() > asked.stable() && now.behind(&asked).next().is_none()) {
            let stable = now.session.roles.iter().map(|role| (role.name.as_str(), role.stable_position)).collect();
            output.value(&Saved { session, stable }, |saved| {
                let places = saved.stable.iter().map(|(role, position)| format!("{} at {position}", shown(role)));
                format!(
                    "after any failure, session {session} resumes from here or later: {}",
                    places.collect::<Vec<_>>().join(", ")
                )
            })?;
            return Ok(ExitCode::SUCCESS);
        }
        if now.border >= border && passed.get_or_insert_with(Instant::now).elapsed() > STORE_TIMEOUT {
            ahead *= 8;
            border = now.border + ahead;
            ask(&client, &now, border).await?;
            passed = None;
        }
        if Instant::now() >= end {
            let late: Vec<&str> = now.behind(&asked).map(|role| role.name.as_str()).collect();
            let who = if late.is_empty() {
                "no role is making progress".to_owned()
            } else {
                format!("waiting for {}", late.join(", "))
            };
            bail!(
                "session {session} has not reached a border at which all its roles have a checkpoint: {}\n\
                 hint: the request stays in effect; `session show` shows what each role waits for, and `protocol \
                 check` of the deployment lists the roles that cannot checkpoint",
                shown(&who)
            );
        }
    }
}

async fn ask(client: &Client, sample: &Sample<'_>, border: u64) -> Result<()> {
    let (session, generation) = match &sample.session.summary {
        Some(summary) => (summary.session.clone(), summary.generation),
        None => bail!("the answer names no session"),
    };
    let role = sample.role.unwrap_or_default().to_owned();
    Ok(client.save_session(v1::SaveSessionRequest { session, generation, border, role, ..Default::default() }).await?)
}
