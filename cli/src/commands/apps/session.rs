//! `rekindle session …` for app sessions.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use rekindle_client::apps::snapshot;
use rekindle_client::apps::views::{self, status_name};
use rekindle_client::runtime::signalled;
use rekindle_client::terminal::output::{Output, Tone, shell_word, shown};
use rekindle_client::terminal::stderr_log::say;
use rekindle_proto::convert::request::session_id;
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;
use serde_json::json;

use super::{feeds, read_payload, refuse_flags, rewind, signals, text, timeline, watch};
use crate::args::apps::{AppSession, Stop};
use crate::args::{Global, ResumeFrom, Session};
use crate::commands::{Interrupts, block_on, client};

/// A view of an app session with the keys that scripts read from the sessions of deployment files.
#[derive(Serialize)]
pub(super) struct Keyed<'a, T> {
    session: &'a str,
    protocol: &'a str,
    phase: &'static str,
    started_at_ms: u64,
    #[serde(flatten)]
    view: T,
}

impl<'a, T> Keyed<'a, T> {
    pub(super) fn new(of: &'a v1::AppSession, view: T) -> Self {
        let phase = status_name(of.status());
        Keyed { session: &of.id, protocol: &of.app, phase, started_at_ms: of.started_ms, view }
    }
}

fn print(session: &v1::AppSession, output: &Output, text: impl FnOnce() -> String) -> Result<()> {
    output.value(&Keyed::new(session, views::Session::of(session)), |_| text())
}

/// Prints the result of a session that has finished or paused, or the reason why it has none.
pub(super) fn conclude(session: &v1::AppSession, output: &Output) -> Result<ExitCode> {
    let is_completed = session.status() == v1::AppStatus::Completed;
    if is_completed || !output.is_text() {
        print(session, output, || text::value(session.result.as_ref()))?;
    }
    if is_completed {
        return Ok(ExitCode::SUCCESS);
    }
    let error = output.paint_error(Tone::Bad, "error:");
    say(&format!("{error} session {} {}", shown(&session.id), text::status(session)));
    Ok(ExitCode::FAILURE)
}

/// Waits for a session's result. With `watches`, its events are printed meanwhile.
pub(super) async fn await_result(client: &Client, id: &str, watches: bool, output: &Output) -> Result<ExitCode> {
    let mut interrupts = Interrupts::new()?;
    let report = |event: watch::Event| {
        output.line(if output.is_text() { event.text() } else { event.json()? })?;
        ensure!(!output.is_closed(), "standard output was closed before the session ended; the session continues");
        Ok(())
    };
    let end = async { if watches { watch::follow(client, id, report).await } else { watch::wait(client, id).await } };
    let word = shown(&shell_word(id.as_ref()));
    let session = tokio::select! {
        session = end => session?,
        signal = interrupts.next() => {
            say(&format!("hint: the session continues; `rekindle session result {word}` waits for it"));
            return Ok(signalled(signal));
        }
    };
    let code = conclude(&session, output)?;
    if session.status() == v1::AppStatus::Paused {
        say(&format!("hint: `rekindle session resume {word}` resumes it"));
    }
    Ok(code)
}

/// The commands that exist only for app sessions.
pub(in crate::commands) fn run(command: &AppSession, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        let client = client(global)?;
        match command {
            AppSession::Result { session } => return await_result(&client, session, false, output).await,
            AppSession::Request(args) => signals::request(&client, args, output).await?,
            AppSession::Stream { session, role, after } => {
                let role = role.clone().unwrap_or_default();
                feeds::stream(&client, v1::AppStreamRequest { id: session.clone(), role, after: *after }, output)
                    .await?;
            }
            AppSession::Pause(Stop { session, reason, .. }) => {
                control(&client, session.as_deref().unwrap_or_default(), AppAction::Pause, reason.as_deref(), output)
                    .await?;
            }
            AppSession::Terminate(Stop { session, reason, .. }) => {
                control(
                    &client,
                    session.as_deref().unwrap_or_default(),
                    AppAction::Terminate,
                    reason.as_deref(),
                    output,
                )
                .await?;
            }
            AppSession::Resize { session, sizes } => {
                let (id, action, sizes) = (session.clone(), AppAction::Resize.into(), sizes.iter().cloned().collect());
                client.control_app_session(v1::AppControlRequest { id, action, sizes, ..Default::default() }).await?;
                confirm(session, AppAction::Resize, output)?;
            }
            AppSession::Upgrade { session, force, .. } => {
                let (id, action) = (session.clone().unwrap_or_default(), AppAction::Upgrade.into());
                let request = v1::AppControlRequest { id: id.clone(), action, force: *force, ..Default::default() };
                rewind::warn_if_unchecked(&id, &client.control_app_session(request).await?.unchecked);
                confirm(&id, AppAction::Upgrade, output)?;
            }
            AppSession::Rewind { session, point, bulk, force } => {
                let request = rewind::request(session.as_deref().unwrap_or_default(), point, bulk.dry_run);
                rewind::run(&client, v1::AppRewindRequest { force: *force, ..request }, output).await?;
            }
            AppSession::Fork { session, fork_as, point, dry_run } => {
                let request = rewind::request(session, point, *dry_run);
                rewind::run(&client, v1::AppRewindRequest { fork_as: fork_as.clone(), ..request }, output).await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Runs a command that exists for both kinds of session: first with `for_deployment`, and on an app session if the id is not that
/// of a deployment file's session.
pub(in crate::commands) fn with_fallback(
    command: &Session,
    global: &Global,
    output: &Output,
    for_deployment: impl FnOnce() -> Result<ExitCode>,
) -> Result<ExitCode> {
    let Some(id) = subject(command) else { return for_deployment() };
    let is_for_apps = session_id(id).is_err()
        || matches!(command, Session::Signal { question: Some(_), .. } | Session::Resume { rollback: true, .. });
    let lacks_role = matches!(command, Session::Signal { role: None, .. } | Session::Query { role: None, .. });
    let is_for_apps = is_for_apps || lacks_role;
    let unknown = match (!is_for_apps).then(for_deployment) {
        None => None,
        Some(Err(error)) if is_unknown_session(&error) => Some(error),
        Some(outcome) => return outcome,
    };
    block_on(async {
        let client = client(global)?;
        match client.get_app_session(id).await {
            Ok(session) => shared(command, &session, &client, output).await,
            Err(ClientError::Refused { reason, .. }) if lacks_role && reason == "UNKNOWN_SESSION" => {
                bail!("no app session `{}`\nhint: a session of a deployment file needs --role", shown(id))
            }
            Err(error) => Err(unknown.unwrap_or_else(|| error.into())),
        }
    })
}

fn subject(command: &Session) -> Option<&str> {
    match command {
        Session::Show { session, .. }
        | Session::Watch { session: Some(session), .. }
        | Session::Signal { session, .. }
        | Session::Checkpoint { session, .. }
        | Session::Snapshot { session, .. }
        | Session::Query { session, .. }
        | Session::Restart { session, .. }
        | Session::Move { session, .. } => Some(session),
        Session::Resume { session, .. } | Session::Cancel { session, .. } | Session::Delete { session, .. } => {
            session.as_deref()
        }
        Session::Logs(args) => Some(&args.session),
        Session::Output(args) => Some(&args.session),
        Session::Start { .. } | Session::List { .. } | Session::Watch { session: None, .. } | Session::App(_) => None,
    }
}

pub(super) fn is_unknown_session(error: &anyhow::Error) -> bool {
    let refusal = error.chain().find_map(|cause| cause.downcast_ref::<ClientError>());
    matches!(refusal, Some(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION")
}

async fn shared(command: &Session, session: &v1::AppSession, client: &Client, output: &Output) -> Result<ExitCode> {
    let id = session.id.as_str();
    let refuse = |flags: &[(&str, bool)]| refuse_flags(flags, &format!("{id} is a session of app {}", session.app));
    match command {
        Session::Show { steps: true, .. } => timeline::show(client, session, output).await?,
        Session::Show { .. } => print(session, output, || text::session(session, output))?,
        Session::Watch { .. } => return await_result(client, id, true, output).await,
        Session::Output(args) => feeds::outputs(client, session, args, output).await?,
        Session::Logs(args) => {
            refuse(&[("--previous", args.previous)])?;
            feeds::logs(client, session, args, output).await?;
        }
        Session::Signal { role, to, after, question, label, payload, .. } => {
            refuse(&[("--to", to.is_some()), ("--after", after.is_some())])?;
            let request = v1::AppSendRequest {
                id: id.to_owned(),
                role: role.clone().unwrap_or_default(),
                name: label.clone(),
                payload: read_payload("the payload", Some(payload))?,
                question: question.unwrap_or(0),
                ..Default::default()
            };
            let buffered = signals::send(client, request).await?;
            let sent = json!({"session": id, "role": role, "label": label, "payload": payload, "buffered": buffered});
            output.value(&sent, |_| text::signalled(role.as_deref(), label, buffered))?;
        }
        Session::Query { role, .. } => signals::query(client, id, role.as_deref(), output).await?,
        Session::Resume { from, role, generation, rollback, .. } => {
            let from_stable = *from == ResumeFrom::Stable;
            refuse(&[("--from", from_stable), ("--role", role.is_some()), ("--generation", generation.is_some())])?;
            let (action, rollback) = (AppAction::Resume.into(), *rollback);
            client
                .control_app_session(v1::AppControlRequest {
                    id: id.to_owned(),
                    action,
                    rollback,
                    ..Default::default()
                })
                .await?;
            confirm(id, AppAction::Resume, output)?;
        }
        Session::Cancel { generation, .. } | Session::Delete { generation, .. } => {
            refuse(&[("--generation", generation.is_some())])?;
            let action = if matches!(command, Session::Cancel { .. }) { AppAction::Cancel } else { AppAction::Delete };
            control(client, id, action, None, output).await?;
        }
        Session::Snapshot { file, blobs, .. } => {
            refuse(&[("--blobs", blobs.is_some())])?;
            let taken = client.snapshot_app_session(id).await?;
            snapshot::write(id, &taken, file)?;
            let written = json!({"session": id, "file": file, "stable": taken.positions});
            output.value(&written, |_| format!("session {} is in {}", shown(id), file.display()))?;
        }
        _ => refuse(&[("this command", true)])?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn control(client: &Client, id: &str, action: AppAction, reason: Option<&str>, output: &Output) -> Result<()> {
    let reason = reason.unwrap_or_default().to_owned();
    let request = v1::AppControlRequest { id: id.to_owned(), action: action.into(), reason, ..Default::default() };
    client.control_app_session(request).await?;
    confirm(id, action, output)
}

fn confirm(id: &str, action: AppAction, output: &Output) -> Result<()> {
    let (done, remark) = match action {
        AppAction::Cancel => ("cancelled", "; it ends after its cleanup and compensations"),
        AppAction::Terminate => ("terminated", ""),
        AppAction::Pause => ("paused", ""),
        AppAction::Resume => ("resumed", ""),
        AppAction::Upgrade => ("upgraded", " to the latest revision; if it is running, from the head of its next loop"),
        AppAction::Resize => ("resized", " from the head of its next loop"),
        AppAction::Delete => ("deleted", ""),
        AppAction::Unspecified => ("unchanged", ""),
    };
    let value = json!({"session": id, "outcome": done, done: true});
    output.value(&value, |_| format!("session {} is {done}{remark}", shown(id)))
}
