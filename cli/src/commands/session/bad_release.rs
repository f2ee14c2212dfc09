//! `rekindle session repair --app`: repairs the sessions in which a step has run within a range of time.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use futures::{StreamExt, stream};
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::progress_bar::ProgressBar;
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::printable::{positional, shell_word, with_flags};
use rekindle_proto::v1::{self, AppStatus};
use rekindle_rpc::{Client, ClientError};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::bulk::CONCURRENCY;
use super::list;
use crate::args::apps::SessionFilter;
use crate::args::repair::RepairArgs;
use crate::commands::{Interrupts, text};

/// The sessions that the text names for each outcome.
const EXAMPLES: usize = 5;
/// How long the command waits for the new runs on an outdated revision, whose range of time it prints.
const RERUN_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How far the cluster's clock may be behind the client's.
const CLOCK_SKEW_MS: u64 = 5_000;

/// What a repair means for one of many sessions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Repaired,
    /// It has an effect that cannot be undone, and that the operator has not confirmed.
    MayPause,
    Finished,
    Refused,
}

#[derive(Serialize)]
struct Group<'a> {
    outcome: Outcome,
    detail: String,
    sessions: Vec<&'a str>,
}

/// The sessions in which the step runs again on one revision.
#[derive(Serialize)]
struct Revision<'a> {
    #[serde(rename = "revision")]
    number: u64,
    version: String,
    latest: u64,
    /// Of the service that has the step, if that is not the leading one.
    newer_version: Option<String>,
    sessions: Vec<&'a str>,
}

/// An unfinished session that has called children which have finished with the wrong result.
#[derive(Serialize)]
struct Parent {
    session: String,
    children: BTreeSet<String>,
    command: String,
}

/// The first part of the selection that has matched no session.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Unmatched {
    #[default]
    App,
    Role,
    Step,
    Time,
}

#[derive(Default, Serialize)]
struct Report<'a> {
    dry_run: bool,
    groups: Vec<Group<'a>>,
    left: usize,
    revisions: Vec<Revision<'a>>,
    parents: Vec<Parent>,
    /// By reason, the sessions that no trial has replayed.
    unchecked: BTreeMap<String, Vec<&'a str>>,
    /// Set if the step runs again on a revision that is not the latest.
    upgrade_command: Option<String>,
    unmatched: Option<Unmatched>,
}

pub(super) async fn run(
    client: &Client,
    args: &RepairArgs,
    request: &impl Fn(&str) -> v1::AppRepairRequest,
    output: &Output,
) -> Result<ExitCode> {
    let began_ms = now_ms();
    let filter = SessionFilter { app: args.app.clone(), until: args.until, ..SessionFilter::default() };
    let mut sessions = list::matches(client, &filter, &[], u32::MAX).await?.apps.sessions;
    sessions.retain(|it| it.finished_ms == 0 || Some(it.finished_ms) >= args.since);
    let (mut interrupts, mut bar) = (Interrupts::new()?, ProgressBar::new("examined", sessions.len()));
    let blank = || Report { dry_run: args.dry_run, left: sessions.len(), ..Report::default() };
    let mut report = blank();
    let all = async {
        // A child's key may be the name of a step, so children count only if no session has such a step.
        for children in [false, true] {
            report = blank();
            let request = &|id: &str| v1::AppRepairRequest { children, ..request(id) };
            let mut replies = stream::iter(sessions.iter().rev())
                .map(|it| async move { (it.id.as_str(), client.repair_app_session(request(&it.id)).await) })
                .buffer_unordered(CONCURRENCY);
            let mut has_step = false;
            while let Some((id, reply)) = replies.next().await {
                has_step |= may_have_step(&reply);
                report.add(id, reply, args)?;
                if !children {
                    bar.advance();
                }
            }
            if has_step {
                break;
            }
        }
        let finished: BTreeSet<&str> = report.sessions(Outcome::Finished).collect();
        report.parents = parents(client, sessions.iter().filter(|it| finished.contains(it.id.as_str()))).await?;
        report.upgrade_command = upgrade_command(client, &report, args, began_ms).await;
        Ok(if report.sessions(Outcome::Refused).next().is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    };
    let status = tokio::select! {
        status = all => status,
        signal = interrupts.next() => Ok(signalled(signal)),
    };
    drop(bar);
    report.groups.sort_by(|one, other| (one.outcome, &one.detail).cmp(&(other.outcome, &other.detail)));
    report.revisions.sort_by_key(|it| it.number);
    report.unmatched = (report.groups.is_empty() && report.left == 0).then(|| report.unmatched.unwrap_or_default());
    output.value(&report, |report| report.text(args))?;
    report.warn();
    status
}

impl<'a> Report<'a> {
    /// Records the reply for one session. Fails on an error that would affect the remaining sessions too.
    fn add(&mut self, id: &'a str, reply: Result<v1::AppRewindReply, ClientError>, args: &RepairArgs) -> Result<()> {
        let group = match reply {
            Ok(reply) => self.note(id, &reply, args),
            Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION" => None,
            Err(ClientError::Refused { reason, message, .. })
                if !["FORBIDDEN", "UNAUTHENTICATED"].contains(&&*reason) =>
            {
                let message = message.replace(&format!("session `{id}`"), "the session");
                Some((Outcome::Refused, message.replace("the session was not repaired: ", "")))
            }
            Err(error) => return Err(error.into()),
        };
        self.left -= 1;
        let Some((outcome, detail)) = group else { return Ok(()) };
        match self.groups.iter_mut().find(|it| (it.outcome, &it.detail) == (outcome, &detail)) {
            Some(group) => group.sessions.push(id),
            None => self.groups.push(Group { outcome, detail, sessions: vec![id] }),
        }
        Ok(())
    }

    /// Returns the session's group, unless the step did not run in it.
    fn note(&mut self, id: &'a str, reply: &v1::AppRewindReply, args: &RepairArgs) -> Option<(Outcome, String)> {
        if reply.skipped == "unaffected" {
            let unmatched = match reply.unmatched.as_str() {
                "role" => Unmatched::Role,
                "step" => Unmatched::Step,
                _ => Unmatched::Time,
            };
            self.unmatched = self.unmatched.max(Some(unmatched));
            return None;
        }
        let group = classify(reply, args);
        if group.0 != Outcome::Refused && reply.revision > 0 {
            let (number, version, latest) = (reply.revision, reply.version.clone(), reply.latest_revision);
            let newer_version = Some(reply.newer_version.clone()).filter(|it| !it.is_empty());
            match self.revisions.iter_mut().find(|it| it.number == number && it.version == version) {
                Some(revision) => revision.sessions.push(id),
                None => self.revisions.push(Revision { number, version, latest, newer_version, sessions: vec![id] }),
            }
        }
        if !reply.unchecked.is_empty() {
            self.unchecked.entry(reply.unchecked.clone()).or_default().push(id);
        }
        Some(group)
    }

    fn sessions(&self, outcome: Outcome) -> impl Iterator<Item = &'a str> {
        self.groups.iter().filter(move |it| it.outcome == outcome).flat_map(|it| it.sessions.iter().copied())
    }

    fn outdated(&self) -> impl Iterator<Item = &Revision<'a>> {
        self.revisions.iter().filter(|it| it.number < it.latest || it.newer_version.is_some())
    }

    fn text(&self, args: &RepairArgs) -> String {
        let would = if self.dry_run { "would be " } else { "" };
        let mut lines = Vec::new();
        for Group { outcome, detail, sessions } in &self.groups {
            let detail = text::with_hints(detail);
            let what = match outcome {
                Outcome::Repaired => format!("{would}repaired"),
                Outcome::MayPause => {
                    format!("{would}repaired, with a pause unless this is unchanged or confirmed: {detail}")
                }
                Outcome::Finished => "finished, and not changed".to_owned(),
                Outcome::Refused => format!("{would}refused: {detail}"),
            };
            let more = if sessions.len() > EXAMPLES { ", … (`-o json` lists all)" } else { "" };
            lines.push(format!("{} {what}", count(sessions)));
            lines.push(format!("    {}{more}", shown(&sessions[..sessions.len().min(EXAMPLES)].join(", "))));
        }
        if self.sessions(Outcome::MayPause).next().is_some() {
            lines.push(self.after_pause(args));
        }
        let runs = if self.dry_run { "would run" } else { "runs" };
        for Revision { number, version, sessions, .. } in &self.revisions {
            lines.push(format!("the step {runs} again on {} in {}", text::version(version, *number), count(sessions)));
        }
        if !self.parents.is_empty() {
            lines.push(
                "unfinished parents have called finished sessions; these commands run those children again, and undo none of \
                 their effects:"
                    .to_owned(),
            );
            lines.extend(self.parents.iter().map(|parent| format!("    {}", shown(&parent.command))));
            lines.push(
                "a parent pauses if a later effect cannot be undone; read its reason, and then resume it".to_owned(),
            );
        }
        if self.left > 0 {
            lines.push(format!("{} left; repeat the command to continue", text::sessions(self.left as u64)));
        }
        lines.extend(self.unmatched.map(|part| part.describe(args)));
        lines.join("\n")
    }

    /// What to do about the sessions that may pause.
    fn after_pause(&self, args: &RepairArgs) -> String {
        if self.dry_run {
            return "hint: to accept in advance that such an effect stays, add `--confirm NAME`".to_owned();
        }
        let app = shown(&shell_word(args.app.as_deref().unwrap_or_default()));
        format!(
            "hint: `rekindle session list --app {app} --status paused` shows those that have paused; the reason of each has \
             the command that continues it"
        )
    }

    fn warn(&self) {
        for (reason, sessions) in &self.unchecked {
            say(&format!("warning: {} not replayed against the new code: {}", count(sessions), shown(reason)));
        }
        for Revision { number, version, latest, newer_version, sessions } in self.outdated() {
            let comparison = match newer_version {
                Some(newer) => format!("version {} is newer than version {}", shown(newer), shown(version)),
                None => format!("revision {latest} is newer than revision {number}"),
            };
            say(&format!("warning: {comparison}, which runs the step in {}", count(sessions)));
        }
        if let Some(command) = &self.upgrade_command {
            say(&format!("hint: if it has the fix, run `{}`", shown(command)));
        }
    }
}

impl Unmatched {
    fn describe(self, args: &RepairArgs) -> String {
        let (app, step) = (shown(args.app.as_deref().unwrap_or_default()), shown(&args.step.join(", ")));
        let role = args.role.as_deref().map(shown);
        match self {
            Unmatched::App => format!("--app matches nothing: `{app}` has no session from that time"),
            Unmatched::Role => {
                format!("--role matches nothing: no session has a role or family `{}`", role.unwrap_or_default())
            }
            Unmatched::Step => {
                let owner = role.map_or_default(|role| format!(" of role `{role}`"));
                format!("--step matches nothing: no session from that time has a step or child `{step}`{owner}")
            }
            Unmatched::Time => {
                "--since and --until match nothing: no session has a run of that step from that time, or all are \
                                repaired already"
                    .to_owned()
            }
        }
    }
}

/// False if the session has no step of the selected name, or is deleted.
fn may_have_step(reply: &Result<v1::AppRewindReply, ClientError>) -> bool {
    match reply {
        Ok(reply) => !["role", "step"].contains(&reply.unmatched.as_str()),
        Err(error) => !matches!(error, ClientError::Refused { reason, .. } if reason == "UNKNOWN_SESSION"),
    }
}

fn count(sessions: &[&str]) -> String {
    text::sessions(sessions.len() as u64)
}

fn classify(reply: &v1::AppRewindReply, args: &RepairArgs) -> (Outcome, String) {
    let steps = reply.plan.as_ref().map_or(&[][..], |plan| &plan.steps);
    let is_in = |names: &[String], step: &v1::AppAffectedStep| {
        names.iter().any(|name| {
            [&step.name, &step.key].iter().any(|own| *name == **own || *name == format!("{}:{own}", step.role))
        })
    };
    let unconfirmed = |fates: &[&str]| {
        let is_open = |step: &&v1::AppAffectedStep| !step.confirmed && !is_in(&args.confirm, step);
        let own = steps.iter().filter(|step| fates.contains(&step.fate.as_str())).filter(is_open);
        Vec::from_iter(own.map(|step| step.name.as_str()).collect::<BTreeSet<_>>()).join(", ")
    };
    let lasting = unconfirmed(&["irreversible", "uncompensated"]);
    let needs_decision = reply.needs_decision || !unconfirmed(&["undecided", "emitted"]).is_empty();
    match reply.skipped.as_str() {
        "finished" => (Outcome::Finished, String::new()),
        _ if args.dry_run && needs_decision => (Outcome::Refused, reply.warning.clone()),
        _ if lasting.is_empty() => (Outcome::Repaired, String::new()),
        _ => (Outcome::MayPause, lasting),
    }
}

async fn parents(client: &Client, finished: impl Iterator<Item = &v1::AppSession>) -> Result<Vec<Parent>> {
    let mut found = stream::iter(finished).map(|it| waiting_ancestor(client, it)).buffer_unordered(CONCURRENCY);
    let mut children_of: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    while let Some(ancestor) = found.next().await {
        match ancestor {
            Ok(Some((parent, child))) => _ = children_of.entry(parent).or_default().insert(child),
            // The parent is deleted, or outside the reach of the token.
            Ok(None) | Err(ClientError::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let parent = |(session, children): (String, BTreeSet<String>)| {
        let words: Vec<String> = flags("--step", &children).chain(flags("--confirm", &children)).collect();
        let command = format!("rekindle session repair {}", with_flags(&positional(&session), &words.join(" ")));
        Parent { session, children, command }
    };
    Ok(children_of.into_iter().map(parent).collect())
}

/// The nearest unfinished ancestor of a finished session, and its child on the way there, unless a repair has replaced that.
async fn waiting_ancestor(client: &Client, session: &v1::AppSession) -> Result<Option<(String, String)>, ClientError> {
    let (mut child, mut seen) = (session.clone(), BTreeSet::new());
    while let Some(id) = child.labels.get("parent").filter(|id| seen.insert((*id).clone())) {
        let parent = client.get_app_session(id).await?;
        if parent.finished_ms == 0 {
            let rows = client.app_session_timeline(id).await?.entries;
            let is_replaced = rows.iter().any(|it| it.session == child.id && (it.undone_ms > 0 || it.supplied));
            return Ok((!is_replaced).then_some((parent.id, child.id)));
        }
        child = parent;
    }
    Ok(None)
}

fn flags<'a>(flag: &'a str, values: impl IntoIterator<Item = &'a String>) -> impl Iterator<Item = String> {
    values.into_iter().map(move |value| format!("{flag} {}", shell_word(value)))
}

/// The command that runs the step on the latest revision, if this one has not.
async fn upgrade_command(client: &Client, report: &Report<'_>, args: &RepairArgs, began_ms: u64) -> Option<String> {
    let outdated: Vec<&str> = report.outdated().flat_map(|it| it.sessions.iter().copied()).collect();
    if outdated.is_empty() {
        return None;
    }
    let (since, until) = if args.dry_run {
        (args.since.unwrap_or(0), args.until.unwrap_or(0))
    } else {
        new_runs(client, &outdated, began_ms).await
    };
    let time = |ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
    let mut words = vec!["rekindle session repair".to_owned()];
    words.extend(flags("--app", &args.app).chain(flags("--role", &args.role)).chain(flags("--step", &args.step)));
    words.push(format!("--since {} --until {} --upgrade", time(since), time(until)));
    words.extend(flags("--confirm", &args.confirm));
    // The answers and the effects that were undone are the old run's, so only a dry run has left them as they were.
    if args.dry_run {
        words.extend(flags("--keep", &args.keep).chain(flags("--ask-again", &args.ask_again)));
        words.extend(flags("--undone", &args.undone));
    }
    Some(words.join(" "))
}

/// The range of time that has the repairs of these sessions. It also has their new runs, unless those take long; the leader then finds
/// them by the repair.
async fn new_runs(client: &Client, sessions: &[&str], began_ms: u64) -> (u64, u64) {
    let deadline = Instant::now() + RERUN_TIMEOUT;
    let repair_time = async |id: &str| loop {
        let session = client.get_app_session(id).await.ok()?;
        if !matches!(session.status(), AppStatus::Running | AppStatus::Queued) || Instant::now() >= deadline {
            return session.rollbacks.iter().rfind(|it| it.origin == "repair").map(|it| it.time_ms);
        }
        sleep(POLL_INTERVAL).await;
    };
    let times: Vec<_> = stream::iter(sessions).map(|id| repair_time(id)).buffer_unordered(CONCURRENCY).collect().await;
    let times = || times.iter().flatten().copied().filter(|time| time + CLOCK_SKEW_MS >= began_ms);
    (times().fold(began_ms, u64::min), times().fold(now_ms(), u64::max) + 1)
}

fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
