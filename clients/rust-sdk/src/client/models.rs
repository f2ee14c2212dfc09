//! Defines the types in which a client gets the cluster's reports about sessions, such as `SessionInfo` and `StepInfo`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::rollback::AffectedStep;
use super::v1;
use crate::error::{Error, ErrorKind};
use crate::payload::Payload;

/// The state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Status {
    /// Its delay has not passed.
    Delayed = v1::AppStatus::Delayed as isize,
    /// It waits for `max_concurrent` or for an agent.
    Queued = v1::AppStatus::Queued as isize,
    /// An agent runs it.
    Running = v1::AppStatus::Running as isize,
    /// It waits for a timer or signal, and occupies no worker.
    Waiting = v1::AppStatus::Waiting as isize,
    /// It was paused, or a role kept failing.
    Paused = v1::AppStatus::Paused as isize,
    /// Every role has returned.
    Completed = v1::AppStatus::Completed as isize,
    /// A role returned a terminal error.
    Failed = v1::AppStatus::Failed as isize,
    /// It was cancelled, and its compensations have run.
    Cancelled = v1::AppStatus::Cancelled as isize,
    /// Its timeout passed, and its compensations have run.
    TimedOut = v1::AppStatus::TimedOut as isize,
    /// It was stopped without cleanup.
    Terminated = v1::AppStatus::Terminated as isize,
}

/// A session at one moment. [`Client::list`](super::Client::list) leaves the fields from `input` on empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// Its id.
    pub id: String,
    /// Its app.
    pub app: String,
    /// `None` for a session of the app's own protocol.
    pub workflow: Option<String>,
    /// The revision that it runs on.
    pub revision: u64,
    /// Its state.
    pub status: Status,
    /// Why it is queued, paused or stopping, or did not complete.
    pub reason: String,
    /// When it was started.
    pub started: SystemTime,
    /// When it finished.
    pub finished: Option<SystemTime>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The agent that runs it.
    pub agent: Option<String>,
    /// Its key for flow control.
    pub key: Option<String>,
    /// Its priority among waiting sessions.
    pub priority: i32,
    /// The session that has started it as a child.
    pub parent: Option<String>,
    /// The oldest of its descendants that has a pause of its own.
    pub paused_descendant: Option<String>,
    /// Its input.
    pub input: Payload,
    /// Its result, once it has completed.
    pub result: Payload,
    /// The most recent steps, oldest first.
    pub steps: Vec<StepInfo>,
    /// The most recent recoveries, oldest first.
    pub recoveries: Vec<Recovery>,
    /// The messages that external roles have not answered.
    pub questions: Vec<Question>,
    /// The effects that stay in the outside world, although the session's run does not account for them.
    pub orphaned_steps: Vec<AffectedStep>,
    /// Its version has no workers, and it cannot move to the current version. `reason` has the cause.
    pub stranded: bool,
}

/// The attempts of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepInfo {
    /// The role that ran it.
    pub role: String,
    /// Its name.
    pub name: String,
    /// The attempts so far.
    pub attempts: u32,
    /// Whether the last attempt succeeded.
    pub succeeded: bool,
    /// Whether an attempt has started and has no outcome yet.
    pub running: bool,
    /// The errors of the most recent attempts, oldest first.
    pub errors: Vec<String>,
    /// When it last changed.
    pub time: SystemTime,
}

/// A failure, and the roles that were restarted because of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// When it happened.
    pub time: SystemTime,
    /// What failed.
    pub cause: String,
    /// The roles that were restarted.
    pub restarted: Vec<String>,
    /// The roles that kept running.
    pub unaffected: Vec<String>,
}

/// The last message that an external role received, or a role's wait for a signal, until it is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Question {
    /// The external role.
    pub role: String,
    /// Identifies the question.
    pub number: u64,
    /// The role that asks.
    pub sender: String,
    /// The label of the message.
    pub label: String,
    /// The value of the message.
    pub payload: Payload,
    /// The labels that may answer it.
    pub answers: Vec<String>,
}

/// A streamed value, or the notice that the values of this role and scope from `index` on are void.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEvent<T> {
    /// `None` for a retraction.
    pub value: Option<T>,
    /// The role that streams.
    pub role: String,
    /// The step attempt that emitted the value; empty outside steps.
    pub scope: String,
    /// The position within the role and scope, from 0.
    pub index: u64,
    /// In a stream with children: the session to which the role belongs.
    pub session: Option<String>,
}

/// A line of a session's log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogLine {
    /// When it was written.
    pub time: SystemTime,
    /// The role that wrote it.
    pub role: String,
    /// Such as `info` or `error`.
    pub level: String,
    /// The text.
    pub text: String,
}

impl From<Payload> for v1::Payload {
    fn from(Payload { content_type, data }: Payload) -> Self {
        v1::Payload { content_type, data }
    }
}

pub(super) fn payload(payload: Option<v1::Payload>) -> Payload {
    payload.map_or_default(|payload| Payload { content_type: payload.content_type, data: payload.data })
}

pub(super) fn time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}

impl TryFrom<v1::AppSession> for SessionInfo {
    type Error = Error;

    fn try_from(session: v1::AppSession) -> Result<Self, Error> {
        use Status::{Cancelled, Completed, Delayed, Failed, Paused, Queued, Running, Terminated, TimedOut, Waiting};
        let known = [Delayed, Queued, Running, Waiting, Paused, Completed, Failed, Cancelled, TimedOut, Terminated];
        let status = known.into_iter().find(|status| *status as i32 == session.status).ok_or_else(|| {
            Error::new(
                ErrorKind::Other,
                format!("session `{}` has a status that this release does not know", session.id),
            )
        })?;
        let steps = session.steps.into_iter().map(|step| {
            let v1::AppStep { role, name, attempts, succeeded, running, errors, .. } = step;
            StepInfo { role, name, attempts, succeeded, running, errors, time: time(step.time_ms) }
        });
        let recoveries = session.recoveries.into_iter().map(|it| Recovery {
            time: time(it.time_ms),
            cause: it.cause,
            restarted: it.restarted,
            unaffected: it.unaffected,
        });
        let questions = session.roles.into_iter().flat_map(|role| {
            role.question.into_iter().chain(role.waits).map(move |question| {
                let v1::AppQuestion { number, sender, label, payload: value, answers, .. } = question;
                Question { role: role.name.clone(), number, sender, label, payload: payload(value), answers }
            })
        });
        Ok(SessionInfo {
            id: session.id,
            app: session.app,
            workflow: Some(session.workflow).filter(|name| !name.is_empty()),
            revision: session.revision,
            status,
            reason: session.reason,
            started: time(session.started_ms),
            finished: (session.finished_ms > 0).then(|| time(session.finished_ms)),
            labels: session.labels.into_iter().collect(),
            agent: Some(session.agent).filter(|agent| !agent.is_empty()),
            key: Some(session.key).filter(|key| !key.is_empty()),
            priority: session.priority,
            parent: Some(session.parent).filter(|id| !id.is_empty()),
            paused_descendant: Some(session.paused_descendant).filter(|id| !id.is_empty()),
            input: payload(session.input),
            result: payload(session.result),
            steps: steps.collect(),
            recoveries: recoveries.collect(),
            questions: questions.collect(),
            stranded: session.stranded,
            orphaned_steps: session.orphaned_steps.into_iter().map(AffectedStep::of).collect(),
        })
    }
}
