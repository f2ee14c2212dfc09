//! Implements `rekindle session output`, `logs` and `stream`, which print a session's outputs, log messages and provisional output.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::stream::{SelectAll, StreamExt, TryStreamExt};
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;

use crate::args::{SessionLogs, SessionOutput};
use crate::commands::text;

/// An SDK ends a warning with this if a replay may have changed the role's result.
const REPLAY_TAG: &str = " [replay]";
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the warnings about a session's replays, for `session show`. That command also works for a caller who cannot read the log.
pub(crate) async fn replay_warnings(client: &Client, id: &str, output: &Output) -> Result<()> {
    if !output.is_text() {
        return Ok(());
    }
    let request = v1::AppLogsRequest { id: id.to_owned(), after: 0, follow: false };
    let read = async { client.app_logs(request).await?.try_collect::<Vec<_>>().await };
    let Ok(Ok(lines)) = tokio::time::timeout(WARNINGS_TIMEOUT, read).await else { return Ok(()) };
    for line in lines {
        if let Some(text) = line.text.strip_suffix(REPLAY_TAG) {
            output.line(format!("warning: role {}: {}", shown(&line.role), shown(text)))?;
        }
    }
    Ok(())
}

pub(crate) async fn outputs(
    client: &Client,
    session: &v1::AppSession,
    args: &SessionOutput,
    output: &Output,
) -> Result<()> {
    let all = || session.roles.iter().filter(|role| !role.external).map(|role| role.name.clone()).collect();
    let roles: Vec<String> = args.role.clone().map_or_else(all, |role| vec![role]);
    let mut feeds = SelectAll::new();
    for role in roles {
        let request = v1::AppOutputsRequest {
            id: session.id.clone(),
            role: role.clone(),
            after: args.after,
            follow: args.follow,
        };
        feeds.push(client.app_outputs(request).await?.map_ok(move |item| (role.clone(), item)).boxed());
    }
    while !output.is_closed()
        && let Some((role, item)) = feeds.try_next().await?
    {
        let prefix = if args.role.is_some() { String::new() } else { format!("{}: ", shown(&role)) };
        output.value(&views::output(&role, &item), |_| prefix + text::value(item.payload.as_ref()).as_str())?;
    }
    if args.follow && !output.is_closed() {
        // Fail if the session did not complete, so that a script does not mistake partial output for the whole.
        let session = client.get_app_session(&session.id).await?;
        let is_completed = session.status() == v1::AppStatus::Completed;
        ensure!(is_completed, "session {} did not complete: {}", session.id, text::status(&session));
    }
    Ok(())
}

pub(crate) async fn logs(client: &Client, session: &v1::AppSession, args: &SessionLogs, output: &Output) -> Result<()> {
    let roles: Vec<&str> = session.roles.iter().map(|role| role.name.as_str()).collect();
    for role in &args.role {
        let (id, known) = (&session.id, roles.join(", "));
        ensure!(roles.contains(&role.as_str()), "session {id} has no role `{role}`\nhint: its roles are {known}");
    }
    let is_wanted = |line: &v1::AppLogLine| args.role.is_empty() || args.role.contains(&line.role);
    let print = |line: &v1::AppLogLine| output.value(&views::log_line(line), |_| text::log_line(line));
    let request = |after, follow| v1::AppLogsRequest { id: session.id.clone(), after, follow };

    let mut stored: VecDeque<v1::AppLogLine> = client.app_logs(request(0, false)).await?.try_collect().await?;
    let last = stored.back().map_or(0, |line| line.number);
    stored.retain(is_wanted);
    if args.previous {
        let restart = |role: &String| session.recoveries.iter().rfind(|recovery| recovery.restarted.contains(role));
        stored.retain(|line| restart(&line.role).is_some_and(|recovery| line.time_ms <= recovery.time_ms));
    }
    let tail = args.tail.and_then(|tail| usize::try_from(tail).ok()).unwrap_or(usize::MAX);
    stored.iter().skip(stored.len().saturating_sub(tail)).try_for_each(print)?;
    if args.follow {
        let mut lines = client.app_logs(request(last, true)).await?;
        while !output.is_closed()
            && let Some(line) = lines.try_next().await?
        {
            if is_wanted(&line) {
                print(&line)?;
            }
        }
    }
    Ok(())
}

pub(crate) async fn stream(client: &Client, request: v1::AppStreamRequest, output: &Output) -> Result<()> {
    let has_role = !request.role.is_empty();
    let mut events = client.app_stream(request).await?;
    while !output.is_closed()
        && let Some(event) = events.try_next().await?
    {
        let session = if event.session.is_empty() { String::new() } else { format!("{} ", shown(&event.session)) };
        if event.retracted && output.is_text() {
            let scope =
                if event.scope.is_empty() { String::new() } else { format!(" in step {}", shown(&event.scope)) };
            say(&format!("{session}{}: retracted the values{scope} from index {} on", shown(&event.role), event.index));
            continue;
        }
        let is_implied = has_role && session.is_empty();
        let prefix = if is_implied { String::new() } else { format!("{session}{}: ", shown(&event.role)) };
        output.value(&views::stream_event(&event), |_| prefix + text::value(event.payload.as_ref()).as_str())?;
    }
    Ok(())
}
