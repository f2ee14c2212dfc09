//! Dispatches the `rekindle session` subcommands, and implements the simple ones, such as waiting for a result or pausing a session.

mod bad_release;
pub(crate) mod bulk;
mod checkpoint;
mod children;
mod deletion;
mod erase;
pub(crate) mod export;
mod feeds;
pub(crate) mod list;
pub(crate) mod recoveries;
mod relocate;
mod repair;
mod rewind;
pub(super) mod signals;
pub(crate) mod start;
mod timeline;
mod tree;

use std::process::ExitCode;

use anyhow::{Result, bail};
use rekindle_console::exit;
use rekindle_console::runtime::signalled;
use rekindle_console::sessions::views::{self, status_name};
use rekindle_console::sessions::{snapshot, verdicts};
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::printable::positional;
use rekindle_proto::v1::found_session::Kind;
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;
use serde_json::json;
use tonic::Code;

use super::inputs::read_payload;
use super::{Interrupts, block_on, changes, client, text, watch};
use crate::args::apps::{SessionOperation, Stop};
use crate::args::{Global, Session, SessionLogs, SessionOutput};

/// The orphaned steps that a warning names.
const WARNED_ORPHANS: usize = 10;

/// A view of a session with further keys for its id, app, status and start, which scripts read.
#[derive(Serialize)]
pub(super) struct Keyed<'a, T> {
    session: &'a str,
    protocol: &'a str,
    phase: &'static str,
    started_at_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    /// The status with which a command has stopped waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(flatten)]
    view: T,
}

impl<'a, T> Keyed<'a, T> {
    pub(crate) fn new(of: &'a v1::AppSession, view: T) -> Self {
        let phase = status_name(of.status());
        let generation = Some(of.generation).filter(|generation| *generation > 0);
        let started_at_ms = of.started_ms;
        Keyed { session: &of.id, protocol: &of.app, phase, started_at_ms, generation, outcome: None, view }
    }

    pub(super) fn concluded(of: &'a v1::AppSession, view: T) -> Self {
        Keyed { outcome: Some(status_name(of.status())), ..Keyed::new(of, view) }
    }
}

/// Prints the result of a session that has finished or paused, or the reason why it has none.
pub(super) fn conclude(session: &v1::AppSession, output: &Output) -> Result<ExitCode> {
    if session.status() == v1::AppStatus::Completed || !output.is_text() {
        let view = Keyed::concluded(session, views::Session::of(session));
        output.value(&view, |_| text::value(session.result.as_ref()))?;
    }
    Ok(exit_status(session, output))
}

/// Reports the orphaned steps of a session that has finished or paused, and why it has not completed.
pub(super) fn exit_status(session: &v1::AppSession, output: &Output) -> ExitCode {
    if !session.orphaned_steps.is_empty() {
        let orphans = text::orphans(&session.orphaned_steps, WARNED_ORPHANS);
        say(&format!("warning: session {} has {orphans}", shown(&session.id)));
    }
    if session.status() == v1::AppStatus::Completed {
        return ExitCode::SUCCESS;
    }
    let error = output.paint_error(Tone::Bad, "error:");
    say(&format!("{error} session {} {}", shown(&session.id), text::status(session)));
    ExitCode::FAILURE
}

/// Waits for a session's result. With `watches`, its events are printed meanwhile.
pub(super) async fn await_result(client: &Client, id: &str, watches: bool, output: &Output) -> Result<ExitCode> {
    let mut interrupts = Interrupts::new()?;
    let report = |event: watch::Event| {
        output.line(if output.is_text() { event.text() } else { event.json()? })?;
        if output.is_closed() { Err(exit::unwatched(id)) } else { Ok(()) }
    };
    let end = async { if watches { watch::follow(client, id, report).await } else { watch::wait(client, id).await } };
    let word = shown(&positional(id));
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

pub(crate) fn run(command: &Session, global: &Global, output: &Output) -> Result<ExitCode> {
    if let Some(outcome) = bulk::control(command, global, output) {
        return outcome;
    }
    match command {
        Session::Operation(command) => run_other(command, global, output),
        Session::Start { .. } => start::run(command, global, output),
        Session::Checkpoint { session, role } => checkpoint::run(session, role.as_deref(), global, output),
        Session::List { filter } => list::run(filter, global, output),
        Session::Watch { session: None, many, .. } => changes::watch(many, |_| true, global, output),
        _ => block_on(async { run_on_one(command, &client(global)?, output).await }),
    }
}

/// The summary of the session with this id.
async fn find(client: &Client, id: &str) -> Result<v1::AppSession> {
    let found = client.find_session(id, false).await?;
    match found.kind {
        Some(Kind::App(summary)) => Ok(v1::AppSession { generation: found.generation, ..*summary }),
        _ => bail!("the cluster's leader is of an earlier release, and cannot show session {}", shown(id)),
    }
}

/// The id of the session on which a command acts, and the generation that it must have.
fn subject(command: &Session) -> (&str, Option<u64>) {
    match command {
        Session::Show { session, .. }
        | Session::Watch { session: Some(session), .. }
        | Session::Signal { session, .. }
        | Session::Checkpoint { session, .. }
        | Session::Snapshot { session, .. }
        | Session::Query { session, .. }
        | Session::Logs(SessionLogs { session, .. })
        | Session::Output(SessionOutput { session, .. }) => (session, None),
        Session::Restart { session, generation, .. } | Session::Move { session, generation, .. } => {
            (session, *generation)
        }
        Session::Resume { session, generation, .. }
        | Session::Cancel { session, generation, .. }
        | Session::Delete { session, generation, .. } => (session.as_deref().unwrap_or_default(), *generation),
        Session::Start { .. } | Session::List { .. } | Session::Watch { session: None, .. } | Session::Operation(_) => {
            ("", None)
        }
    }
}

fn run_other(command: &SessionOperation, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        let client = client(global)?;
        match command {
            SessionOperation::Result { session } => return await_result(&client, session, false, output).await,
            SessionOperation::Request(args) => signals::request(&client, args, output).await?,
            SessionOperation::Stream { session, role, after, children } => {
                let role = role.clone().unwrap_or_default();
                let request = v1::AppStreamRequest { id: session.clone(), role, after: *after, children: *children };
                feeds::stream(&client, request, output).await?;
            }
            SessionOperation::Tree { session } => tree::show(&client, &find(&client, session).await?, output).await?,
            SessionOperation::Pause(Stop { session, reason, .. }) => {
                let id = session.as_deref().unwrap_or_default();
                control(&client, control_request(id, AppAction::Pause, reason.as_deref()), output).await?;
            }
            SessionOperation::Terminate(Stop { session, reason, .. }) => {
                let id = session.as_deref().unwrap_or_default();
                control(&client, control_request(id, AppAction::Terminate, reason.as_deref()), output).await?;
            }
            SessionOperation::Resize { session, sizes, why } => {
                let request = control_request(session, AppAction::Resize, why.reason.as_deref());
                let sizes = sizes.iter().cloned().collect();
                control(&client, v1::AppControlRequest { sizes, ..request }, output).await?;
            }
            SessionOperation::Upgrade { session, force, why, .. } => {
                let id = session.as_deref().unwrap_or_default();
                let request = control_request(id, AppAction::Upgrade, why.reason.as_deref());
                let services = releases_for(&client, id).await;
                let reply = client.control_app_session(v1::AppControlRequest { force: *force, ..request }).await?;
                rewind::warn_of_trial(id, &reply.unchecked, &reply.warning);
                confirm_upgrade(id, &reply, &services, output)?;
            }
            SessionOperation::Export { session, to, .. } => {
                let id = session.as_deref().unwrap_or_default();
                let file = export::write(&client, id, to).await?;
                let written = json!({"session": id, "file": file.to_string_lossy()});
                output.value(&written, |_| format!("session {} is in {}", shown(id), file.display()))?;
            }
            SessionOperation::Rewind { session, point, bulk, repair } => {
                let request = rewind::request(session.as_deref().unwrap_or_default(), point, bulk.dry_run);
                rewind::run(&client, rewind::with_repair(request, repair)?, output).await?;
            }
            SessionOperation::Erase(args) => return erase::run(&client, args, output).await,
            SessionOperation::Repair(args) => return repair::run(&client, args, output).await,
            SessionOperation::Resolve(args) => {
                let id = args.session.as_deref().unwrap_or_default();
                repair::resolve(&client, id, args.step(), &args.reason, output).await?;
            }
            SessionOperation::Fork { session, fork_as, point, keep, ask_again, dry_run } => {
                let request = v1::AppRewindRequest {
                    fork_as: fork_as.clone(),
                    keep: keep.clone(),
                    ask_again: ask_again.clone(),
                    ..rewind::request(session, point, *dry_run)
                };
                rewind::run(&client, request, output).await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn run_on_one(command: &Session, client: &Client, output: &Output) -> Result<ExitCode> {
    let (id, generation) = subject(command);
    let summary = find(client, id).await?;
    if let Some(wanted) = generation.filter(|wanted| *wanted != summary.generation) {
        let message = format!("session {} has generation {}, not {wanted}", shown(id), summary.generation);
        bail!(ClientError::Refused { code: Code::FailedPrecondition, reason: "STALE_GENERATION".to_owned(), message });
    }
    let details = || client.get_app_session(id);
    match command {
        Session::Show { steps: true, .. } => {
            timeline::show(client, &details().await?, output).await?;
            feeds::replay_warnings(client, id, output).await?;
        }
        Session::Show { .. } => {
            let session = details().await?;
            let keyed = Keyed::new(&session, views::Session::of(&session));
            output.value(&keyed, |_| text::session(&session, output))?;
            feeds::replay_warnings(client, id, output).await?;
        }
        Session::Watch { .. } => return await_result(client, id, true, output).await,
        Session::Output(args) => feeds::outputs(client, &details().await?, args, output).await?,
        Session::Logs(args) => {
            feeds::logs(client, &details().await?, args, output).await?;
        }
        Session::Signal { role, question, label, payload, .. } => {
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
        Session::Resume { rollback, accept_changes, undone, answers, why, .. } => {
            let request = v1::AppControlRequest {
                rollback: *rollback,
                accept_changes: *accept_changes,
                undone: undone.clone(),
                keep: answers.keep.clone(),
                undo: answers.undo.clone(),
                ask_again: answers.ask_again.clone(),
                confirm: answers.confirm.clone(),
                ..control_request(id, answers.action(), why.reason.as_deref())
            };
            control(client, request, output).await?;
        }
        Session::Cancel { why, .. } => {
            control(client, control_request(id, AppAction::Cancel, why.reason.as_deref()), output).await?;
        }
        Session::Delete { why, descendants, .. } => {
            deletion::delete_one(client, &summary, *descendants, &why.text(), output).await?;
        }
        Session::Snapshot { file, .. } => {
            let taken = client.snapshot_app_session(id).await?;
            snapshot::write(id, &taken, file)?;
            let written = json!({"session": id, "file": file, "stable": taken.positions});
            output.value(&written, |_| format!("session {} is in {}", shown(id), file.display()))?;
        }
        Session::Restart { role, .. } => relocate::restart(client, &summary, role, output).await?,
        Session::Move { role, to, .. } => relocate::move_to(client, &summary, role, to.as_deref(), output).await?,
        _ => bail!("this command takes no single session"),
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn control_request(id: &str, action: AppAction, reason: Option<&str>) -> v1::AppControlRequest {
    let reason = reason.unwrap_or_default().to_owned();
    v1::AppControlRequest { id: id.to_owned(), action: action.into(), reason, ..Default::default() }
}

/// The services that have to release the newest protocol of a session's app. An error is left to the upgrade itself.
async fn releases_for(client: &Client, id: &str) -> Vec<v1::ServiceRelease> {
    let mut apps = client.list_apps().await.unwrap_or_default();
    apps.retain(|app| !app.releases.is_empty());
    if apps.is_empty() {
        return Vec::new();
    }
    let own = client.get_app_session(id).await.map_or_default(|session| session.app);
    apps.into_iter().filter(|app| app.name == own).flat_map(|app| app.releases).collect()
}

fn confirm_upgrade(
    id: &str,
    reply: &v1::AppControlReply,
    services: &[v1::ServiceRelease],
    output: &Output,
) -> Result<()> {
    let (off, label) = (&reply.patches_off, Some(&reply.loop_label).filter(|label| !label.is_empty()));
    let when = label.map_or_default(|label| format!(" from the head of loop `{}`", shown(label)));
    let without =
        if off.is_empty() { String::new() } else { format!(", with these patches off: {}", shown(&off.join(", "))) };
    let mut value = json!({"session": id, "outcome": "upgraded", "upgraded": true, "patches_off": off, "loop": label});
    value["services"] = services.iter().map(verdicts::release_json).collect();
    let releases: String = services.iter().map(|service| verdicts::release_text(service) + "\n").collect();
    output
        .value(&value, |_| format!("{releases}session {} is upgraded to the current version{when}{without}", shown(id)))
}

async fn control(client: &Client, request: v1::AppControlRequest, output: &Output) -> Result<()> {
    let (id, action) = (request.id.clone(), request.action());
    client.control_app_session(request).await?;
    let (done, remark) = match action {
        AppAction::Cancel => ("cancelled", "; it ends after its cleanup and compensations"),
        AppAction::Terminate => ("terminated", ""),
        AppAction::Pause => ("paused", ""),
        AppAction::Resume | AppAction::ResumeRepair => ("resumed", ""),
        AppAction::Upgrade => ("upgraded", " to the current version"),
        AppAction::Resize => ("resized", " from the head of its next loop"),
        AppAction::Delete => ("deleted", ""),
        AppAction::Unspecified => ("unchanged", ""),
    };
    let value = json!({"session": id, "outcome": done, done: true});
    output.value(&value, |_| format!("session {} is {done}{remark}", shown(&id)))
}
