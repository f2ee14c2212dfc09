//! Applies one action, such as a cancellation or an upgrade, to every session that matches the filters of `session list`.
//!
//! The sessions are listed first and then changed one by one, so a token has the same permissions as in single-session commands.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Result;
use futures::{StreamExt, stream};
use rekindle_console::exit;
use rekindle_console::runtime::signalled;
use rekindle_console::sessions::verdicts;
use rekindle_console::sessions::views::status_name;
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::progress_bar::ProgressBar;
use rekindle_model::session::provenance::PAUSED_BY_RESTORE_LABEL;
use rekindle_proto::v1::{self, AppAction, AppStatus};
use rekindle_rpc::{Client, ClientError};
use serde::{Serialize, Serializer};

use super::deletion::{self, Left};
use super::{export, list, rewind};
use crate::args::apps::{Bulk, SessionFilter, SessionOperation, Stop};
use crate::args::repair::ResolveArgs;
use crate::args::{Global, Session};
use crate::commands::app::versions;
use crate::commands::{Interrupts, block_on, client, text};

/// Maximum number of requests in flight.
pub(crate) const CONCURRENCY: usize = 32;
pub(crate) const UNFINISHED: [AppStatus; 5] =
    [AppStatus::Delayed, AppStatus::Queued, AppStatus::Running, AppStatus::Waiting, AppStatus::Paused];
const FINISHED: [AppStatus; 5] =
    [AppStatus::Completed, AppStatus::Failed, AppStatus::Cancelled, AppStatus::TimedOut, AppStatus::Terminated];
/// Refusals that mean that a session has changed since it was listed, and no longer needs the action.
const OVERTAKEN: [&str; 3] = ["SESSION_ENDED", "UNKNOWN_SESSION", "NOT_PAUSED"];

/// The sessions to which an action applies.
struct Scope<'a> {
    /// Completes "sessions were …".
    done: &'a str,
    statuses: &'a [AppStatus],
    /// Whether sessions on their app's latest revision are left out.
    only_outdated: bool,
    /// Set for a deletion: whether it includes the finished descendants.
    descendants: Option<bool>,
    /// Set if the sessions must have an orphaned step of this name. An empty one stands for any.
    orphan: Option<&'a str>,
}

impl<'a> Scope<'a> {
    fn new(done: &'a str, statuses: &'a [AppStatus]) -> Self {
        Scope { done, statuses, only_outdated: false, descendants: None, orphan: None }
    }
}

#[derive(Serialize)]
struct Selected {
    session: String,
    app: String,
    status: &'static str,
}

#[derive(Default, Serialize)]
struct Report<'a> {
    outcome: &'a str,
    dry_run: bool,
    matched: usize,
    /// The sessions that were changed, or would be in a dry run.
    sessions: Vec<&'a Selected>,
    skipped: Vec<&'a str>,
    failed: Vec<Failed<'a>>,
    /// Those among `sessions` that moved to other code without a replay.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked: Vec<Remark<'a>>,
    /// Those whose replay has a request that changed or cannot be compared.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Remark<'a>>,
    /// By patch: the upgraded sessions that have it off.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    patches_off: BTreeMap<String, Vec<&'a str>>,
    /// By loop: the sessions whose upgrade takes effect at its head.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    loops: BTreeMap<String, Vec<&'a str>>,
    /// For an upgrade: the services that have to release the newest protocol.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "write_releases")]
    services: Vec<v1::ServiceRelease>,
    /// Set for a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    left: Option<Left>,
}

fn write_releases<S: Serializer>(services: &[v1::ServiceRelease], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(services.iter().map(verdicts::release_json))
}

#[derive(Serialize)]
struct Remark<'a> {
    session: &'a str,
    reason: String,
}

#[derive(Serialize)]
struct Failed<'a> {
    session: &'a str,
    reason: Option<String>,
    error: String,
}

/// Runs a `session` command that has filters in place of an id. Returns `None` for any other.
pub(crate) fn control(command: &Session, global: &Global, output: &Output) -> Option<Result<ExitCode>> {
    let mut request = v1::AppControlRequest::default();
    let (bulk, action, done, statuses): (&Bulk, _, _, &[AppStatus]) = match command {
        Session::Cancel { session: None, bulk, why, .. } => {
            request.reason = why.text();
            (bulk, AppAction::Cancel, "cancelled", &UNFINISHED)
        }
        Session::Delete { session: None, bulk, why, .. } => {
            request.reason = why.text();
            (bulk, AppAction::Delete, "deleted", &FINISHED)
        }
        Session::Resume { session: None, bulk, rollback, accept_changes, answers, why, .. } => {
            request.reason = why.text();
            (request.keep, request.ask_again) = (answers.keep.clone(), answers.ask_again.clone());
            (request.confirm, request.undo) = (answers.confirm.clone(), answers.undo.clone());
            request.rollback = *rollback;
            request.accept_changes = *accept_changes;
            let is_for_stranded = *accept_changes && bulk.filter.stranded;
            // A restored session shows its pause only once the steps that were running in the backup are accounted for.
            let is_for_restored = bulk.filter.label.iter().any(|(key, _)| key == PAUSED_BY_RESTORE_LABEL);
            (
                bulk,
                answers.action(),
                "resumed",
                if is_for_stranded || is_for_restored { &UNFINISHED } else { &[AppStatus::Paused] },
            )
        }
        Session::Operation(SessionOperation::Export { session: None, bulk, to }) => {
            let statuses = [UNFINISHED, FINISHED].concat();
            let scope = Scope::new("exported", &statuses);
            return Some(run(bulk, &scope, global, output, &async |client, target| {
                export::write(client, &target.session, to).await.and(Ok(v1::AppControlReply::default()))
            }));
        }
        Session::Operation(SessionOperation::Rewind { session: None, point, bulk, repair }) => {
            let request = match rewind::with_repair(rewind::request("", point, false), repair) {
                Ok(request) => request,
                Err(error) => return Some(Err(error)),
            };
            let scope = Scope::new("rewound", &UNFINISHED);
            return Some(run(bulk, &scope, global, output, &async |client, target| {
                let request = v1::AppRewindRequest { id: target.session.clone(), ..request.clone() };
                let v1::AppRewindReply { unchecked, warning, .. } = client.rewind_app_session(request).await?;
                Ok(v1::AppControlReply { unchecked, warning, ..<_>::default() })
            }));
        }
        Session::Operation(SessionOperation::Resolve(args)) if args.session.is_none() => {
            return Some(resolve(args, global, output));
        }
        Session::Operation(SessionOperation::Pause(Stop { session: None, bulk, reason })) => {
            request.reason = reason.clone().unwrap_or_default();
            (bulk, AppAction::Pause, "paused", &UNFINISHED[..4])
        }
        Session::Operation(SessionOperation::Terminate(Stop { session: None, bulk, reason })) => {
            request.reason = reason.clone().unwrap_or_default();
            (bulk, AppAction::Terminate, "terminated", &UNFINISHED)
        }
        Session::Operation(SessionOperation::Upgrade { session: None, bulk, force, why }) => {
            request.reason = why.text();
            request.force = *force;
            (bulk, AppAction::Upgrade, "upgraded", &UNFINISHED)
        }
        _ => return None,
    };
    request.set_action(action);
    let descendants = if let Session::Delete { descendants, .. } = command { Some(*descendants) } else { None };
    let scope = Scope { done, statuses, only_outdated: action == AppAction::Upgrade, descendants, orphan: None };
    Some(run(bulk, &scope, global, output, &async |client, target| {
        Ok(client.control_app_session(v1::AppControlRequest { id: target.session.clone(), ..request.clone() }).await?)
    }))
}

fn resolve(args: &ResolveArgs, global: &Global, output: &Output) -> Result<ExitCode> {
    let (statuses, step) = ([UNFINISHED, FINISHED].concat(), args.step().unwrap_or_default());
    let scope = Scope { orphan: Some(step), ..Scope::new("resolved", &statuses) };
    let mut bulk = args.bulk.clone();
    bulk.filter.orphaned = true;
    run(&bulk, &scope, global, output, &async |client, target| {
        let (id, step, reason) = (target.session.clone(), step.to_owned(), args.reason.clone());
        client.resolve_app_steps(v1::AppResolveRequest { id, step, reason, ..Default::default() }).await?;
        Ok(v1::AppControlReply::default())
    })
}

/// The sessions among these that have an orphaned step with this name or key, which may begin with `ROLE:`.
async fn with_orphan(client: &Client, sessions: Vec<v1::AppSession>, name: &str) -> Result<Vec<v1::AppSession>> {
    let is_named = |step: &v1::AppAffectedStep| {
        [&step.name, &step.key].iter().any(|own| name == *own || name == format!("{}:{own}", step.role))
    };
    let mut details = stream::iter(sessions).map(async |it| client.get_app_session(&it.id).await).buffered(CONCURRENCY);
    let mut found = Vec::new();
    while let Some(session) = details.next().await {
        match session {
            Ok(session) => found.extend(Some(session).filter(|it| it.orphaned_steps.iter().any(is_named))),
            Err(ClientError::Refused { reason, .. }) if OVERTAKEN.contains(&reason.as_str()) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// Calls `act` for each selected session. A refusal of one does not stop the others, and makes the exit status 1.
///
/// `act` returns what a trial has found, if the session has moved to other code.
fn run(
    bulk: &Bulk,
    scope: &Scope<'_>,
    global: &Global,
    output: &Output,
    act: &impl AsyncFn(&Client, &Selected) -> Result<v1::AppControlReply>,
) -> Result<ExitCode> {
    block_on(async {
        let client = client(global)?;
        // A pause or a cancellation reaches children through their parent, and other actions must not spread to them unasked.
        let filter = SessionFilter { own_labels: !bulk.inherited, ..bulk.filter.clone() };
        let (selected, left) = select(&client, &filter, scope).await?;
        if let Some(left) = &left {
            left.warn();
        }
        let mut report =
            Report { outcome: scope.done, dry_run: bulk.dry_run, matched: selected.len(), left, ..Report::default() };
        if scope.only_outdated {
            let is_named = |app: &str| bulk.filter.app.as_deref().is_none_or(|name| name == app);
            let is_wanted = |app: &str| is_named(app) || selected.iter().any(|it| it.app == app);
            report.services = versions::releases(&client, is_wanted).await?;
        }
        if bulk.dry_run {
            report.sessions = selected.iter().collect();
            return output.value(&report, Report::text).and(Ok(ExitCode::SUCCESS));
        }
        let (mut interrupts, mut bar) = (Interrupts::new()?, ProgressBar::new(scope.done, selected.len()));
        let mut answers =
            stream::iter(&selected).map(async |it| (it, act(&client, it).await)).buffer_unordered(CONCURRENCY);
        let all = async {
            while let Some((target, answer)) = answers.next().await {
                bar.advance();
                report.add(target, answer)?;
            }
            Ok(if report.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        };
        let status = tokio::select! {
            status = all => status,
            signal = interrupts.next() => Ok(signalled(signal)),
        };
        drop(bar);
        output.value(&report, Report::text)?;
        status
    })
}

/// Oldest first.
async fn select(client: &Client, filter: &SessionFilter, scope: &Scope<'_>) -> Result<(Vec<Selected>, Option<Left>)> {
    // An unset shell variable must not select every session.
    if [&filter.app, &filter.search].iter().any(|text| text.as_deref() == Some("")) {
        return Err(exit::usage("--app and --search must not be empty\nhint: --all selects every session"));
    }
    let is_wanted = |status: &AppStatus| filter.status.is_empty() || filter.status.contains(status);
    let status: Vec<AppStatus> = scope.statuses.iter().copied().filter(is_wanted).collect();
    if status.is_empty() {
        let possible = scope.statuses.iter().map(|status| status_name(*status)).collect::<Vec<_>>().join(", ");
        return Err(exit::usage(format!("no session with that status can be {}\nhint: use {possible}", scope.done)));
    }
    let limit = filter.limit.unwrap_or(u32::MAX);
    let orphan = scope.orphan.filter(|name| !name.is_empty());
    // Sessions that are left out below must not use up the limit.
    let listed = if scope.only_outdated || orphan.is_some() { u32::MAX } else { limit };
    // A deletion by age must spare a result that has only just become available.
    let ended_until = filter.until.filter(|_| scope.descendants.is_some()).into_iter().chain(filter.ended_until).min();
    let matches = list::matches(client, &SessionFilter { ended_until, ..filter.clone() }, &status, listed).await?;
    let apps = if scope.only_outdated { client.list_apps().await? } else { Vec::new() };
    let latest: BTreeMap<&str, u64> =
        apps.iter().filter_map(|app| Some((&*app.name, app.revisions.last()?.number))).collect();
    let mut sessions = matches.apps.sessions;
    sessions.retain(|session| latest.get(&*session.app) != Some(&session.revision));
    if let Some(name) = orphan {
        sessions = with_orphan(client, sessions, name).await?;
    }
    sessions.truncate(limit as usize);
    let mut left = None;
    if let Some(includes_descendants) = scope.descendants {
        let (mut found, descendants) = Left::of(client, &sessions, |it| {
            includes_descendants && ended_until.is_none_or(|until| it.finished_ms < until)
        })
        .await?;
        sessions.extend(descendants);
        let spared = sessions.extract_if(.., |session| session.orphaned_step_count > 0 && !filter.orphaned);
        found.orphaned = spared.map(|session| session.id).collect();
        deletion::warn_of_orphans(sessions.iter());
        if filter.status.is_empty() {
            let unfinished = list::matches(client, filter, &UNFINISHED, u32::MAX).await?;
            found.unfinished.extend(unfinished.apps.sessions.into_iter().map(|session| session.id));
            found.unfinished.sort();
            found.unfinished.dedup();
        }
        left = Some(found);
    }
    let select = |it: v1::AppSession| Selected { status: status_name(it.status()), session: it.id, app: it.app };
    let selected = sessions.into_iter().rev().map(select).collect();
    Ok((selected, left))
}

impl<'a> Report<'a> {
    /// Records the result for one session. Fails on an error that would affect the remaining sessions too.
    fn add(&mut self, target: &'a Selected, answer: Result<v1::AppControlReply>) -> Result<()> {
        let session = target.session.as_str();
        let answer = match answer {
            Ok(reply) => Ok(reply),
            Err(error) => Err(error.downcast::<ClientError>()?),
        };
        match answer {
            Ok(v1::AppControlReply { unchecked: reason, warning, patches_off, loop_label }) => {
                for patch in patches_off {
                    self.patches_off.entry(patch).or_default().push(session);
                }
                if !loop_label.is_empty() {
                    self.loops.entry(loop_label).or_default().push(session);
                }
                self.warnings.extend((!warning.is_empty()).then_some(Remark { session, reason: warning }));
                self.sessions.push(target);
                self.unchecked.extend((!reason.is_empty()).then_some(Remark { session, reason }));
            }
            Err(ClientError::Refused { reason, .. }) if OVERTAKEN.contains(&reason.as_str()) => {
                self.skipped.push(session);
            }
            Err(ClientError::Refused { reason, message, .. })
                if !["FORBIDDEN", "UNAUTHENTICATED"].contains(&&*reason) =>
            {
                self.failed.push(Failed { session, reason: Some(reason), error: message });
            }
            Err(error @ ClientError::OutcomeUnknown { .. }) => {
                self.failed.push(Failed { session, reason: None, error: error.to_string() });
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn text(&self) -> String {
        self.services.iter().map(verdicts::release_text).chain([self.outcomes()]).collect::<Vec<_>>().join("\n")
    }

    fn outcomes(&self) -> String {
        let (changed, done) = (text::sessions(self.sessions.len() as u64), self.outcome);
        if self.matched == 0 {
            return format!("no matching session can be {done}");
        }
        if self.dry_run {
            let row = |it: &&Selected| vec![it.session.clone(), it.app.clone(), it.status.to_owned()];
            let table = tabulate(&["SESSION", "APP", "STATUS"], self.sessions.iter().map(row));
            return format!("{}\n{changed} would be {done}", table.trim_end());
        }
        let (mut lines, mut hints) = (Vec::new(), Vec::new());
        for Failed { session, error, .. } in &self.failed {
            let (problem, hint) = error.split_once("\nhint: ").map_or((&**error, None), |(it, hint)| (it, Some(hint)));
            lines.push(format!("{}: {}", shown(session), shown(problem)));
            hints.extend(hint.map(|hint| format!("hint: {}", shown(hint))).filter(|hint| !hints.contains(hint)));
        }
        for Remark { session, reason } in &self.warnings {
            lines.push(format!("warning: session {} {}", shown(session), text::with_hints(reason)));
        }
        let mut reasons: BTreeMap<&str, u64> = BTreeMap::new();
        self.unchecked.iter().for_each(|it| *reasons.entry(&it.reason).or_default() += 1);
        lines.extend(reasons.into_iter().map(|(reason, count)| {
            format!("warning: {} not replayed against the new code: {}", text::sessions(count), shown(reason))
        }));
        for (patch, sessions) in &self.patches_off {
            lines.push(format!("{} with patch `{}` off", text::sessions(sessions.len() as u64), shown(patch)));
        }
        for (label, sessions) in &self.loops {
            lines.push(format!(
                "{} only from the head of loop `{}`",
                text::sessions(sessions.len() as u64),
                shown(label)
            ));
        }
        let unanswered = self.matched - self.sessions.len() - self.skipped.len() - self.failed.len();
        let others = [
            (self.unchecked.len(), "of them without a replay"),
            (self.skipped.len(), "had changed meanwhile"),
            (self.failed.len(), "failed"),
            (unanswered, "left"),
        ];
        let others: String =
            others.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}")).collect();
        lines.extend(hints);
        lines.push(format!("{changed} {done}{others}"));
        lines.join("\n")
    }
}
