//! Implements `rekindle worker --check`, which replays an app's unfinished sessions against the worker's code, and the report that it
//! shares with `deploy --check`.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use rekindle_console::sessions::verdicts;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::replay::{Candidate, Pipe};
use rekindle_node::apps::Exported;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use tokio::process::Command;

use crate::args::apps::SessionFilter;
use crate::commands::session::bulk::{CONCURRENCY, UNFINISHED};
use crate::commands::session::list;
use crate::commands::text;

/// Replays the app's unfinished sessions in the process that `worker` starts. Its standard input is the connection.
pub(super) async fn in_worker(mut worker: Command, client: &Client) -> Result<v1::DeployCheckReply> {
    let (own, inherited) = UnixStream::pair()?;
    // What the app prints must not mix with the report.
    worker.stdin(OwnedFd::from(inherited)).stdout(std::io::stderr()).kill_on_drop(true);
    let _process = worker.spawn().context("cannot start the worker")?;
    // The command holds the other end open.
    drop(worker);
    own.set_nonblocking(true)?;
    let (input, output) = tokio::net::UnixStream::from_std(own)?.into_split();
    let mut pipe = Pipe::new(input, output);
    let candidate = Candidate::receive(&mut pipe).await?;
    check_access(client, &candidate.spec.app).await?;
    if candidate.is_one_service() {
        match candidate.replay_in_cluster(&mut pipe, client).await? {
            Ok(checked) => return Ok(checked),
            Err(why) => {
                say(&format!("warning: the other services take no part in this check: {}", text::with_hints(&why)));
            }
        }
    }
    let ids = unfinished(client, &candidate.spec.app).await?;
    let copies = stream::iter(ids).map(|id| copy(client, id)).buffer_unordered(CONCURRENCY);
    candidate.replay(&mut pipe, copies.try_filter_map(|copy| std::future::ready(Ok(copy)))).await
}

/// A token of another app sees no sessions, which must not pass for an approval.
async fn check_access(client: &Client, app: &str) -> Result<()> {
    match client.app_schemas(app).await {
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_APP" => {
            say(&format!("warning: this cluster has no app {}", shown(app)));
        }
        outcome => drop(outcome?),
    }
    Ok(())
}

async fn unfinished(client: &Client, app: &str) -> Result<Vec<String>> {
    let filter = SessionFilter { app: Some(app.to_owned()), ..SessionFilter::default() };
    let sessions = list::matches(client, &filter, &UNFINISHED, u32::MAX).await?.apps.sessions;
    Ok(sessions.into_iter().map(|session| session.id).collect())
}

/// `None` if the session has been deleted since it was listed.
async fn copy(client: &Client, id: String) -> Result<Option<Exported>> {
    match client.export_app_session(&id).await {
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION" => Ok(None),
        outcome => Ok(Some(Exported::decode(id, &outcome?.state)?)),
    }
}

/// Prints the verdicts, and fails if a session cannot move or, if `is_strict`, is unchecked.
pub(crate) fn report(
    checked: &v1::DeployCheckReply,
    last_line: &str,
    is_strict: bool,
    output: &Output,
) -> Result<ExitCode> {
    output.value(&verdicts::json(checked), |_| format!("{}\n{last_line}", verdicts::text(checked)))?;
    if checked.changed > 0 {
        say(&format!(
            "warning: in {}, a changed request would get the outcome of the recorded one, and would not run\n\
             hint: guard new behaviour with `ctx.patched`, or name an argument that may differ in the step's `varies`",
            text::sessions(checked.changed)
        ));
    }
    let unchecked = if is_strict { checked.unchecked + checked.unverified } else { 0 };
    if unchecked > 0 {
        say(&format!("error: --strict allows no unchecked session, and the check has found {unchecked}"));
    }
    Ok(if checked.incompatible + unchecked == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
