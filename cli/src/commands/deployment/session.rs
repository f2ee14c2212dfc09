//! `rekindle session …` for the sessions of deployment files.

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use rekindle_console::exit;
use rekindle_console::logs::{LogQuery, Reader, Until};
use rekindle_console::runtime::signalled;
use rekindle_console::snapshot::Snapshot;
use rekindle_console::start::{
    Prepared, REDEPLOY_HINT, Warning, is_name_in_use, is_name_taken, prepare_sized, random_session, report_existing,
};
use rekindle_console::terminal::output::{Output, Tone, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_console::views::session::{LiveStatus, SessionView};
use rekindle_console::watch::{self, WatchOutcome};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_statemachine::spec::DEADLINE_VARIABLE;
use serde::Serialize;
use tokio::time::timeout;

use super::{checkpoint, logs, output, query, signal, snapshot};
use crate::args::{Global, ResumeFrom, Session, check_session_name};
use crate::commands::{ANY_GENERATION, Interrupts, block_on, client};

/// How long to wait for worker logs after the session has ended.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run(session: Session, global: &Global, output: &Output) -> Result<ExitCode> {
    match session {
        Session::Start {
            file: Some(file), app, session, watch, plain, mut env, sizes, within, from, blobs, ..
        } => {
            if let Some(flag) = app.first_flag() {
                return Err(exit::usage(format!(
                    "{flag} applies only to apps\nhint: start one with `--app NAME`, or set `app = \"NAME\"` in the file"
                )));
            }
            check_session_name(session.as_deref())?;
            env.extend(within.map(deadline_env));
            let mut prepared = prepare_sized(&file, &env, &sizes.by_family())?;
            if let Some(from) = from {
                prepared.begin(Snapshot::read(&from)?);
                prepared.blobs = blobs;
            }
            start(&prepared, session, watch.then_some(plain), global, output)
        }
        Session::Show { steps: true, .. } => Err(exit::usage(
            "--steps applies only to apps\nhint: `rekindle session watch` prints this session's events",
        )),
        Session::Signal { question: Some(_), .. } => {
            Err(exit::usage("--question applies only to apps\nhint: use --after for a session of a deployment file"))
        }
        Session::Resume { why, .. } | Session::Cancel { why, .. } | Session::Delete { why, .. }
            if why.reason.is_some() =>
        {
            Err(exit::usage("--reason applies only to apps"))
        }
        Session::Resume { undone, .. } if !undone.is_empty() => Err(exit::usage("--undone applies only to apps")),
        Session::Resume { answers, .. } if answers.is_given() => {
            Err(exit::usage("--keep and --ask-again apply only to apps"))
        }
        Session::Resume { accept_changes: true, .. } => Err(exit::usage("--accept-changes applies only to apps")),
        Session::Resume { rollback: true, .. } => Err(exit::usage("--rollback applies only to apps")),
        Session::Show { session, stale, .. } => show(&session, stale, global, output),
        Session::Watch { session: Some(session), plain, .. } => block_on(follow(&session, plain, global, output)),
        Session::Logs(asked) => logs::logs(asked, global, output),
        Session::Checkpoint { session, role } => {
            block_on(checkpoint::checkpoint(&session, role.as_deref(), global, output))
        }
        Session::Output(asked) => output::output(asked, global, output),
        Session::Query { session, role } => query::query(&session, &required(role)?, global, output),
        Session::Snapshot { session, file, blobs } => {
            snapshot::snapshot(&session, &file, blobs.as_deref(), global, output)
        }
        Session::Signal { session, role, to, after, label, payload, .. } => {
            signal::say(&session, &signal::Signal { role: required(role)?, to, label, payload }, after, global, output)
        }
        Session::Resume { session, from, role, generation, .. } => {
            resume(&session.unwrap_or_default(), (from, role), generation, global, output)
        }
        Session::Cancel { session, generation, .. } => cancel(&session.unwrap_or_default(), generation, global, output),
        Session::Delete { session, generation, .. } => delete(&session.unwrap_or_default(), generation, global, output),
        Session::App(_)
        | Session::Start { file: None, .. }
        | Session::List { .. }
        | Session::Watch { session: None, .. }
        | Session::Restart { .. }
        | Session::Move { .. } => unreachable!("`dispatch::session` handles these"),
    }
}

fn required(role: Option<String>) -> Result<String> {
    role.ok_or_else(|| exit::usage("--role is required for a session of a deployment file"))
}

/// The environment variable that gives a worker its deadline.
fn deadline_env(within: Duration) -> (String, String) {
    let by = SystemTime::now().checked_add(within).and_then(|by| by.duration_since(UNIX_EPOCH).ok());
    (DEADLINE_VARIABLE.to_owned(), by.unwrap_or(Duration::MAX).as_millis().to_string())
}

/// Starts a session. `watch` is `Some(plain)` if the session is to be watched.
fn start(
    prepared: &Prepared,
    session: Option<String>,
    watch: Option<bool>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Started {
        session: String,
        already_running: bool,
        /// The session was paused, and has adopted this deployment.
        taken_over: bool,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<Warning>,
    }
    let warnings = prepared.warnings();
    for warning in &warnings {
        say(&warning.text(output));
    }
    let session = session.unwrap_or_else(random_session);
    block_on(async {
        let client = client(global)?;
        let v1::StartSessionReply { already_running, taken_over } = match prepared.start(&client, &session).await {
            Ok(started) => started,
            Err(error) if is_name_taken(&error) => {
                bail!(
                    "the session did not start: {error:#}\n\
                     hint: `rekindle session delete {session}` frees the name; --session sets another one"
                );
            }
            Err(error) if is_name_in_use(&error) => {
                bail!(
                    "the session did not start: {error:#}\n\
                     hint: to continue from its checkpoints with these files, run `rekindle session snapshot \
                     {session} FILE`, then `rekindle session start` with --from FILE and another --session\n\
                     hint: {REDEPLOY_HINT}\n\
                     hint: `rekindle session cancel {session}` ends the existing session, and `rekindle session \
                     delete {session}` then frees the name"
                );
            }
            Err(error) => return Err(error),
        };
        if taken_over {
            say(&format!(
                "session {session} is paused, and starts its workers with the settings of this deployment from now \
                 on\n\
                 hint: `rekindle session resume {session}` resumes it"
            ));
        } else if already_running && report_existing(&client, &session).await? {
            say(&format!("hint: `rekindle session resume {session}` resumes it"));
        }
        if let Some(plain) = watch {
            let words = tokio::spawn(listen(client, session.clone()));
            let outcome = follow(&session, plain, global, output).await;
            if outcome.is_ok() {
                // The last worker logs arrive shortly after the end of the session.
                drop(timeout(LOG_DRAIN_TIMEOUT, words).await);
            }
            return outcome;
        }
        let started = Started { session, already_running, taken_over, warnings };
        output.value(&started, |started| started.session.clone())?;
        Ok(ExitCode::SUCCESS)
    })
}

async fn follow(session: &str, plain: bool, global: &Global, output: &Output) -> Result<ExitCode> {
    let mut interrupts = Interrupts::new()?;
    let summary = match watch::follow(&client(global)?, session, plain, output, interrupts.next()).await? {
        WatchOutcome::Finished(summary) => summary,
        WatchOutcome::Until(signal) => {
            say(&format!("hint: the session continues; `rekindle session watch {session}` shows it again"));
            return Ok(signalled(signal));
        }
    };
    output.value(&summary, |summary| watch::summary_text(summary, output))?;
    Ok(if summary.is_completed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints worker logs, as `run` does, until the session ends or pauses.
async fn listen(client: Client, session: String) {
    let listen = async {
        Reader::open(client, &session, LogQuery::default())
            .await?
            .follow(Until::Paused, |said| {
                say(&logs::text(said));
                Ok(true)
            })
            .await
    };
    if let Err(error) = listen.await {
        say(&format!("cannot show the worker logs: {error:#}"));
    }
}

fn resume(
    session: &str,
    (from, role): (ResumeFrom, Option<String>),
    generation: Option<u64>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Resumed<'a> {
        session: &'a str,
        resumed: bool,
    }
    block_on(async {
        let (session_id, generation) = (session.to_owned(), generation.unwrap_or(ANY_GENERATION));
        let from_stable = from == ResumeFrom::Stable;
        let role = role.unwrap_or_default();
        let request =
            v1::ResumeSessionRequest { session: session_id, generation, from_stable, role, ..Default::default() };
        client(global)?.resume_session(request).await?;
        output.value(&Resumed { session, resumed: true }, |_| format!("session {session} is resumed"))?;
        Ok(ExitCode::SUCCESS)
    })
}

fn cancel(session: &str, generation: Option<u64>, global: &Global, output: &Output) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Cancelled<'a> {
        session: &'a str,
        outcome: &'a str,
    }
    block_on(async {
        let generation = generation.unwrap_or(ANY_GENERATION);
        let request = v1::CancelSessionRequest { session: session.to_owned(), generation, ..Default::default() };
        client(global)?.cancel_session(request).await?;
        let cancelled = Cancelled { session, outcome: "cancelled" };
        output.value(&cancelled, |_| format!("session {session} is cancelled"))?;
        Ok(ExitCode::SUCCESS)
    })
}

fn delete(session: &str, generation: Option<u64>, global: &Global, output: &Output) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Deleted<'a> {
        session: &'a str,
        deleted: bool,
    }
    block_on(async {
        let generation = generation.unwrap_or(ANY_GENERATION);
        let request = v1::DeleteSessionRequest { session: session.to_owned(), generation, ..Default::default() };
        client(global)?.delete_session(request).await?;
        output.value(&Deleted { session, deleted: true }, |_| format!("session {session} is deleted"))?;
        Ok(ExitCode::SUCCESS)
    })
}

fn show(session: &str, stale: bool, global: &Global, output: &Output) -> Result<ExitCode> {
    let session = block_on(async { Ok(client(global)?.get_session(session, stale).await?) })?;
    output.value(&SessionView::try_from(session)?, |shown| text(shown, output))?;
    Ok(ExitCode::SUCCESS)
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", Duration::from_millis(ms).as_secs_f64())
}

fn text(session: &SessionView, output: &Output) -> String {
    let summary = &session.summary;
    let mut text = format!(
        "session {} of {}: {}, epoch {}, {} {}\n",
        output.paint(Tone::Strong, shown(&summary.session)),
        shown(&summary.protocol),
        summary.phase,
        session.epoch,
        summary.recoveries,
        if summary.recoveries == 1 { "recovery" } else { "recoveries" }
    );
    if !summary.reason.is_empty() {
        text.push_str(&format!("because {}\n", shown(&summary.reason)));
    }
    let heading = ["ROLE", "AGENT", "PID", "INCARNATION", "MODE", "DONE", "AT", "STABLE", "CHECKPOINT", "IDLE", "NEXT"];
    let rows = session.roles.iter().map(|role| {
        let of_now = |what: fn(&LiveStatus) -> String| role.now.as_ref().map_or_else(|| "-".to_owned(), what);
        vec![
            role.role.clone(),
            role.agent.clone(),
            of_now(|now| if now.pid == 0 { "-".to_owned() } else { now.pid.to_string() }),
            role.incarnation.to_string(),
            role.mode.to_owned(),
            if role.done { "yes" } else { "no" }.to_owned(),
            of_now(|now| now.position.to_string()),
            role.stable.to_string(),
            role.checkpoints.last().map_or_else(|| "-".to_owned(), u64::to_string),
            of_now(|now| seconds(now.idle_ms)),
            of_now(|now| now.next.join(" or ")),
        ]
    });
    text.push_str(&tabulate(&heading, rows));
    for role in session.roles.iter().filter(|role| !role.waiting.is_empty()) {
        let since = role.now.as_ref().and_then(|now| now.waits_ms).map(|waits| format!(", for {}", seconds(waits)));
        text.push_str(&format!(
            "waiting: {} {}{}\n",
            shown(&role.role),
            shown(&role.waiting),
            since.unwrap_or_default()
        ));
    }
    for role in session.roles.iter().filter(|role| !role.last_warning.is_empty()) {
        text.push_str(&format!("last warning: {} {}\n", shown(&role.role), shown(&role.last_warning)));
    }
    for role in session.roles.iter().filter(|role| !role.last_failure.is_empty()) {
        let (name, failure) = (shown(&role.role), shown(&role.last_failure));
        text.push_str(&format!("{name} failed {} times in a row without progress: {failure}\n", role.failures));
        text.push_str(&watch::last_words(&role.last_words));
    }
    text
}
