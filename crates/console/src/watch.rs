//! Prints a session's events as they happen, and its summary at the end.

mod app_event;
mod cause;
mod text;

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use rekindle_proto::convert::closed::{EnumError, WireEnum};
use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_rpc::Client;
use rekindle_statemachine::command::Outcome;
use rekindle_statemachine::recovery::Scope;
use serde::{Deserialize, Serialize, Serializer};
use tokio_stream::StreamExt;

use crate::exit;
use crate::outputs::RoleOutput;
use crate::start::Warning;
use crate::terminal::live::{self, Live};
use crate::terminal::output::{Output, Tone, shown};
use crate::terminal::stderr_log::say;

pub use self::cause::cause;
pub use self::text::{recovery as recovery_text, summary as summary_text};

/// The JSON object that a watched session ends with.
#[derive(Debug, Serialize)]
pub struct Summary {
    session: String,
    outcome: Ending,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    duration_ms: u64,
    /// The finished roles, by name.
    done: BTreeMap<String, Done>,
    pub recoveries: Vec<RecoverySummary>,
    /// The command that resumes an interrupted or paused session, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub go_on_with: Option<String>,
    /// The roles' outputs, if they cannot be read afterwards.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<RoleOutput>,
    /// Number of outputs that the cluster deleted before they were read.
    #[serde(skip)]
    pub missed_outputs: u64,
    /// Warnings from before the start, if they were not printed then.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A role that has done its last event.
#[derive(Debug, Serialize, Deserialize)]
pub struct Done {
    pub events: u64,
    /// The time since all roles were first running.
    pub after_ms: u64,
}

/// How a watch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The session ended.
    Session(Outcome),
    /// The watch was interrupted before the session ended.
    Interrupted,
    /// The session paused, and needs an operator's decision.
    Paused,
}

/// A paused session that has no further events for this long is taken to need an operator's decision.
pub(crate) const PAUSE_SETTLE_TIME: Duration = Duration::from_millis(250);
/// Padding that replaces the timestamp at the start of a line.
pub const NO_TIME: &str = "             ";
/// How long to wait for this host to become able to start a role.
const UNSTARTABLE_TIMEOUT: Duration = Duration::from_secs(3);

impl Ending {
    fn word(self) -> &'static str {
        match self {
            Ending::Session(outcome) => outcome.word(),
            Ending::Interrupted => "interrupted",
            Ending::Paused => "paused",
        }
    }
}

impl Serialize for Ending {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.word())
    }
}

impl Summary {
    /// Whether every role is done.
    pub fn is_completed(&self) -> bool {
        self.outcome == Ending::Session(Outcome::Completed)
    }

    /// Whether the session needs an operator's decision.
    pub fn is_paused(&self) -> bool {
        self.outcome == Ending::Paused
    }

    /// The session's name.
    pub fn session(&self) -> &str {
        &self.session
    }
}

/// One recovery. Times are milliseconds since the start of the session.
#[derive(Debug, Serialize, PartialEq, Eq)]
pub struct RecoverySummary {
    number: u32,
    failed: Vec<FailedSummary>,
    /// The positions of the queried roles; the others kept running.
    line: BTreeMap<String, u64>,
    restarted: Vec<String>,
    /// The work that each restarted role must repeat.
    undone: BTreeMap<String, RolledBack>,
    untouched: Vec<String>,
    reasons: Vec<Reason>,
    pub detected_ms: Option<u64>,
    decided_ms: Option<u64>,
    pub resumed_ms: Option<u64>,
    scope: &'static str,
    opened_by: u64,
    decided_by: u64,
    resumed_by: u64,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
struct FailedSummary {
    role: String,
    kind: &'static str,
    cause: String,
    /// The end of its standard error.
    #[serde(skip_serializing_if = "String::is_empty")]
    last_words: String,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
struct RolledBack {
    events: u64,
    /// Its checkpoints past its position on the line.
    checkpoints: u64,
}

#[derive(Debug, Serialize, PartialEq, Eq)]
struct Reason {
    role: String,
    to: Option<u64>,
    because: String,
}

impl RecoverySummary {
    /// Converts the wire representation.
    pub fn new(recovery: &v1::Recovery) -> Result<Self, EnumError> {
        let names = |restarted: bool| {
            recovery.line.iter().filter(|line| line.restarted == restarted).map(|line| line.role.clone()).collect()
        };
        let failed = |failed: &v1::FailedRole| {
            let kind = FailureKind::from_wire(failed.kind)?.word();
            let (role, cause, last_words) = (failed.role.clone(), failed.cause.clone(), failed.last_words.clone());
            Ok(FailedSummary { role, kind, cause, last_words })
        };
        let undone = |line: &v1::RoleLine| RolledBack { events: line.undone, checkpoints: line.undone_checkpoints };
        let restarted = recovery.line.iter().filter(|line| line.restarted);
        Ok(RecoverySummary {
            number: recovery.number,
            failed: recovery.failed.iter().map(failed).collect::<Result<_, EnumError>>()?,
            line: recovery.line.iter().filter_map(|line| Some((line.role.clone(), line.position?))).collect(),
            restarted: names(true),
            undone: restarted.map(|line| (line.role.clone(), undone(line))).collect(),
            untouched: names(false),
            reasons: recovery
                .line
                .iter()
                .map(|line| Reason { role: line.role.clone(), to: line.position, because: line.because.clone() })
                .collect(),
            detected_ms: recovery.detected_ms,
            decided_ms: recovery.decided_ms,
            resumed_ms: recovery.resumed_ms,
            scope: scope(recovery)?.map_or("", WireEnum::word),
            opened_by: recovery.opened_by,
            decided_by: recovery.decided_by,
            resumed_by: recovery.resumed_by,
        })
    }
}

/// How far a recovery was widened; `None` if the session no longer has its record.
fn scope(recovery: &v1::Recovery) -> Result<Option<Scope>, EnumError> {
    if recovery.forgotten { Ok(None) } else { Scope::from_wire(recovery.scope).map(Some) }
}

/// Collects the events of one session.
#[derive(Default)]
pub struct Watcher {
    session: String,
    recoveries: BTreeMap<u32, RecoverySummary>,
    running_ms: Option<u64>,
    done: BTreeMap<String, Done>,
    last_ms: u64,
    /// Why the session waits for an operator, if it does.
    paused: Option<String>,
    /// The reason why each role cannot start. Tracked (`Some`) only for an embedded cluster, where no other host can take over a role.
    unstartable: Option<BTreeMap<String, String>>,
}

impl Watcher {
    pub fn new(session: &str) -> Self {
        Watcher { session: session.to_owned(), ..Watcher::default() }
    }

    /// For a session on this host, where no other host can take over a role.
    pub fn embedded(session: &str) -> Self {
        Watcher { unstartable: Some(BTreeMap::new()), ..Watcher::new(session) }
    }

    /// Id of the session.
    pub fn session(&self) -> &str {
        &self.session
    }

    /// Processes one event. Returns the summary if it was the last one.
    pub fn take(&mut self, event: &v1::SessionEvent) -> Result<Option<Summary>, EnumError> {
        self.last_ms = self.last_ms.max(event.at_ms);
        Ok(match &event.kind {
            Some(Kind::RecoveryOpened(recovery) | Kind::Decided(recovery) | Kind::Resumed(recovery)) => {
                self.recoveries.insert(recovery.number, RecoverySummary::new(recovery)?);
                if matches!(event.kind, Some(Kind::Decided(_))) {
                    self.done.retain(|role, _| !recovery.line.iter().any(|line| line.restarted && line.role == *role));
                }
                None
            }
            Some(Kind::Running(_)) => {
                self.running_ms.get_or_insert(event.at_ms);
                None
            }
            Some(Kind::RoleDone(done)) => {
                let after_ms = event.at_ms.saturating_sub(self.running_ms.unwrap_or_default());
                self.done.insert(done.role.clone(), Done { events: done.position, after_ms });
                None
            }
            Some(Kind::Ended(ended)) => {
                Some(self.end(Ending::Session(Outcome::from_wire(ended.outcome)?), &ended.reason))
            }
            Some(Kind::Paused(paused)) => {
                self.paused = Some(paused.reason.clone());
                None
            }
            Some(Kind::Continued(_)) => {
                self.paused = None;
                None
            }
            Some(Kind::RoleHeld(held)) if held.cannot_start => {
                if let Some(unstartable) = &mut self.unstartable {
                    unstartable.insert(held.role.clone(), held.why.clone());
                }
                None
            }
            Some(Kind::Released(released)) => {
                self.unstartable.as_mut().and_then(|unstartable| unstartable.remove(&released.role));
                None
            }
            Some(
                Kind::Started(_)
                | Kind::LastWords(_)
                | Kind::EndedBadly(_)
                | Kind::RoleFailed(_)
                | Kind::RoleHeld(_)
                | Kind::StandsStill(_)
                | Kind::Warned(_),
            )
            | None => None,
        })
    }

    /// Completes with the summary once the session has been paused, or a role has been unable to start, for a short time. Otherwise it
    /// never completes.
    pub async fn pauses(&mut self) -> Summary {
        let stuck = self.unstartable.iter().flatten().next();
        let (reason, timeout) = match (&self.paused, stuck) {
            (Some(reason), _) => (reason.clone(), PAUSE_SETTLE_TIME),
            (None, Some((role, why))) => (format!("role `{role}` {why}"), UNSTARTABLE_TIMEOUT),
            (None, None) => return std::future::pending().await,
        };
        tokio::time::sleep(timeout).await;
        self.end(Ending::Paused, &reason)
    }

    /// The summary so far, with an outcome.
    pub fn end(&mut self, outcome: Ending, reason: &str) -> Summary {
        Summary {
            session: self.session.clone(),
            outcome,
            reason: reason.to_owned(),
            duration_ms: self.last_ms,
            done: std::mem::take(&mut self.done),
            recoveries: std::mem::take(&mut self.recoveries).into_values().collect(),
            go_on_with: None,
            outputs: Vec::new(),
            missed_outputs: 0,
            warnings: Vec::new(),
        }
    }
}

/// Why watching a session stopped.
pub enum WatchOutcome {
    /// The session ended or paused.
    Finished(Summary),
    /// Interrupted by this signal.
    Until(i32),
}

/// Follows a session until it ends or `interrupted` completes. Prints each event as text or as a JSON line, and returns
/// the summary. On a terminal, a table of the roles is shown below the events, unless `plain` is set.
pub async fn follow(
    client: &Client,
    session: &str,
    plain: bool,
    output: &Output,
    interrupted: impl Future<Output = i32>,
) -> anyhow::Result<WatchOutcome> {
    if !live::is_wanted(plain, output) {
        let summary = Box::pin(follow_lines(client, session, output, |line| Ok(output.line(line)?)));
        return either(summary, interrupted).await;
    }
    let mut live = Live::start(|count| format!("… {count} lines were dropped: the terminal was not reading"))?;
    live.show(client.clone(), session, output);
    let above = live.above().clone();
    let summary = Box::pin(follow_lines(client, session, output, |line| {
        above.offer(format!("{line}\n").into_bytes());
        Ok(())
    }));
    let watched = either(summary, interrupted).await;
    live.end(matches!(&watched, Ok(WatchOutcome::Finished(summary)) if summary.is_paused())).await;
    watched
}

/// Waits for the summary or the interrupt, whichever comes first.
async fn either(
    summary: impl Future<Output = anyhow::Result<Summary>>,
    interrupted: impl Future<Output = i32>,
) -> anyhow::Result<WatchOutcome> {
    tokio::select! {
        biased;
        summary = summary => summary.map(WatchOutcome::Finished),
        signal = interrupted => Ok(WatchOutcome::Until(signal)),
    }
}

async fn follow_lines(
    client: &Client,
    session: &str,
    output: &Output,
    print: impl Fn(String) -> anyhow::Result<()>,
) -> anyhow::Result<Summary> {
    let mut events = pin!(client.watch_session(session, 0));
    let mut watcher = Watcher::new(session);
    loop {
        let event = tokio::select! {
            biased;
            event = events.next() => event.transpose()?,
            summary = watcher.pauses() => {
                say(&format!(
                    "hint: `rekindle session resume {session}` resumes it from here, and with `--from stable` all \
                     roles roll back; `session show {session}` has details"
                ));
                return Ok(summary);
            }
        };
        let Some(event) = event else { break };
        if let Some(line) = line(&event, output)? {
            print(line)?;
        }
        if output.is_text()
            && let Some(cause) = cause(client, session, &event).await
        {
            print(format!("{NO_TIME}{}", shown(&cause)))?;
        }
        if let Some(summary) = watcher.take(&event)? {
            return Ok(summary);
        }
        if output.is_closed() {
            return Err(exit::unwatched(session));
        }
    }
    anyhow::bail!("the events of session `{session}` ended before the session did")
}

/// Formats one event in the requested format; `None` for events that add nothing.
pub fn line(event: &v1::SessionEvent, output: &Output) -> anyhow::Result<Option<String>> {
    if output.is_text() {
        return Ok(text::event(event, output)?);
    }
    Ok(Some(serde_json::to_string(&EventLine::new(event)?)?))
}

/// Formats one event of a multi-session watch, with its revision and session.
pub fn change_line(change: &v1::Change, output: &Output) -> anyhow::Result<Option<String>> {
    #[derive(Serialize)]
    struct Line<'a> {
        revision: u64,
        session: &'a str,
        generation: u64,
        #[serde(flatten)]
        event: EventLine,
    }
    let v1::Change { revision, session, event, app_event } = change;
    let text = match (event, app_event) {
        (Some(event), _) if !output.is_text() => {
            let (generation, event) = (event.generation, EventLine::new(event)?);
            return Ok(Some(serde_json::to_string(&Line { revision: *revision, session, generation, event })?));
        }
        (Some(event), _) => match Watcher::new(session).take(event)? {
            Some(end) => Some(summary_text(&end, output)),
            None => text::event(event, output)?,
        },
        (None, Some(event)) if !output.is_text() => return Ok(Some(app_event::json(change, event).to_string())),
        (None, Some(event)) => app_event::text(event, output),
        (None, None) => None,
    };
    let front = format!("{}  {}", output.paint(Tone::Dim, revision), output.paint(Tone::Strong, shown(session)));
    Ok(text.map(|text| text.lines().map(|line| format!("{front} {line}")).collect::<Vec<_>>().join("\n")))
}

/// One event as JSON.
#[derive(Serialize)]
struct EventLine {
    number: u64,
    at_ms: u64,
    #[serde(flatten)]
    kind: EventKind,
}

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
enum EventKind {
    Started,
    Running,
    RoleFailed {
        role: String,
        kind: &'static str,
        cause: String,
        position: u64,
    },
    RecoveryOpened {
        recovery: RecoverySummary,
    },
    Decided {
        recovery: RecoverySummary,
    },
    Resumed {
        recovery: RecoverySummary,
    },
    RoleDone {
        role: String,
        position: u64,
    },
    /// The stderr tail of a failed process.
    LastWords {
        role: String,
        incarnation: u64,
        words: String,
    },
    /// A worker performed its last event, and then exited with a status other than 0.
    EndedBadly {
        role: String,
        how: String,
    },
    Paused {
        reason: String,
    },
    Continued {
        from_stable: bool,
        /// The role whose later checkpoints were discarded, if only one.
        #[serde(skip_serializing_if = "String::is_empty")]
        role: String,
    },
    /// A role is no longer blocked.
    RoleReleased {
        role: String,
    },
    /// A condition may lead to a failure, or make one more expensive.
    RoleWarned {
        role: String,
        what: String,
    },
    /// A role is blocked by something outside its control.
    RoleHeld {
        role: String,
        why: String,
    },
    /// The stable line is not advancing although the roles make progress.
    StandsStill {
        because: Vec<String>,
        why: String,
    },
    Ended {
        outcome: &'static str,
        reason: String,
    },
    /// An event of a newer release.
    Unknown,
}

impl EventLine {
    fn new(event: &v1::SessionEvent) -> Result<Self, EnumError> {
        let kind = match &event.kind {
            Some(Kind::Started(_)) => EventKind::Started,
            Some(Kind::Running(_)) => EventKind::Running,
            Some(Kind::RoleFailed(failed)) => {
                let v1::FailedRole { role, kind, cause, .. } = failed.failed.clone().unwrap_or_default();
                let kind = FailureKind::from_wire(kind)?.word();
                EventKind::RoleFailed { role, kind, cause, position: failed.position }
            }
            Some(Kind::RecoveryOpened(recovery)) => {
                EventKind::RecoveryOpened { recovery: RecoverySummary::new(recovery)? }
            }
            Some(Kind::Decided(recovery)) => EventKind::Decided { recovery: RecoverySummary::new(recovery)? },
            Some(Kind::Resumed(recovery)) => EventKind::Resumed { recovery: RecoverySummary::new(recovery)? },
            Some(Kind::RoleDone(done)) => EventKind::RoleDone { role: done.role.clone(), position: done.position },
            Some(Kind::Ended(ended)) => {
                EventKind::Ended { outcome: Outcome::from_wire(ended.outcome)?.word(), reason: ended.reason.clone() }
            }
            Some(Kind::RoleHeld(held)) => EventKind::RoleHeld { role: held.role.clone(), why: held.why.clone() },
            Some(Kind::StandsStill(still)) => {
                EventKind::StandsStill { because: still.because.clone(), why: still.why.clone() }
            }
            Some(Kind::LastWords(last)) => EventKind::LastWords {
                role: last.role.clone(),
                incarnation: last.incarnation,
                words: last.words.clone(),
            },
            Some(Kind::EndedBadly(ended)) => EventKind::EndedBadly { role: ended.role.clone(), how: ended.how.clone() },
            Some(Kind::Paused(paused)) => EventKind::Paused { reason: paused.reason.clone() },
            Some(Kind::Continued(continued)) => {
                EventKind::Continued { from_stable: continued.from_stable, role: continued.role.clone() }
            }
            Some(Kind::Released(released)) => EventKind::RoleReleased { role: released.role.clone() },
            Some(Kind::Warned(warned)) => {
                EventKind::RoleWarned { role: warned.role.clone(), what: warned.what.clone() }
            }
            None => EventKind::Unknown,
        };
        Ok(EventLine { number: event.number, at_ms: event.at_ms, kind })
    }
}

/// A line for each role of a recovery: whether it is restarted, from where, and why.
pub fn recovery_lines(recovery: &v1::Recovery, output: &Output) -> String {
    text::lines(recovery, "", output)
}

/// The last lines of a process's stderr tail, formatted for display.
pub fn last_words(words: &str) -> String {
    text::last_words(words).into_iter().flatten().map(|line| line + "\n").collect()
}
