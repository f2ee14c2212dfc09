//! Defines the errors that a test reports, such as a deadlock or nondeterminism, and derives them from why a session paused or ended.

use rekindle_statemachine::apps::summary::Status;
use rekindle_statemachine::command::Rejection;
use serde::Serialize;

use super::parts::Script;

const ADVICE: &str =
    "move clocks, randomness and I/O into `ctx.step`, and keep everything that a loop needs in its checkpoint";

/// Serialized as the error code of the SDKs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Kind {
    InvalidApp,
    Usage,
    UnmockedStep,
    Protocol,
    Nondeterminism,
    Deadlock,
    Paused,
    Failed,
    Cancelled,
    TimedOut,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Fault {
    pub(super) code: Kind,
    pub(super) message: String,
    /// Why the session has paused or ended, in the cluster's words.
    reason: String,
    /// The same, as `message` quotes it.
    summary: String,
    /// The invalid app, or the role whose error is the cause.
    pub(super) culprit: Option<String>,
    /// If the app lacks the code of a role, all roles of the protocol.
    pub(super) roles: Box<[String]>,
    /// Whether it happened in the first run. If not, it happened in the last.
    in_first_run: bool,
}

impl From<Rejection> for Fault {
    fn from(rejection: Rejection) -> Self {
        Fault::new(Kind::Usage, rejection.to_string())
    }
}

impl Fault {
    pub(super) fn new(code: Kind, message: String) -> Self {
        Fault {
            code,
            message,
            reason: String::new(),
            summary: String::new(),
            culprit: None,
            roles: Box::default(),
            in_first_run: true,
        }
    }

    pub(super) fn in_later_run(self, description: &str) -> Self {
        Fault { message: format!("when {description}: {}", self.message), in_first_run: false, ..self }
    }

    /// Names the choices that the played roles have made.
    pub(super) fn after_choices(self, choices: &Script) -> Self {
        if choices.0.is_empty() { self } else { self.in_later_run(&choices.to_string()) }
    }

    /// Adds to the error of a session that no crash has changed it.
    pub(super) fn in_all_runs(mut self, crashes: usize, inconclusive: usize) -> Self {
        let ending = match self.code {
            Kind::Cancelled => "cancelled",
            Kind::TimedOut => "timed out",
            _ => "failed",
        };
        if crashes > 0 {
            self.message += &format!("\nall {crashes} crash runs ended the same way ({ending}), with the same outputs");
        }
        if inconclusive > 0 {
            let runs = if inconclusive == 1 { "run was" } else { "runs were" };
            let cause = "the crash interrupted a step that is not idempotent and has no lookup";
            self.message += &format!("\n{inconclusive} crash {runs} inconclusive: {cause}");
        }
        self
    }

    /// The fault for which the agent stopped a role, if that is the reason of a restart or pause.
    pub(super) fn violation(reason: &str) -> Option<Self> {
        let (role, rest) = split_role(reason)?;
        if rest.starts_with("raised ReplayDiffers") {
            return Some(Fault::new(Kind::Nondeterminism, reason.to_owned()));
        }
        let cause = rest.strip_prefix("was stopped: ")?;
        let cause = split_failures(cause).map_or(cause, |(cause, ..)| cause);
        if let Some((before, now)) = split_difference(cause) {
            let now = now.replacen("runs step", "waits for step", 1);
            let message = format!("on replay, role `{role}` {now}, but in the first run it had to {before}; {ADVICE}");
            return Some(Fault::new(Kind::Nondeterminism, message));
        }
        let kind = if cause.starts_with("its replay differs") { Kind::Nondeterminism } else { Kind::Protocol };
        let message = match cause.strip_prefix("it ") {
            Some(action) => format!("role `{role}` {action}"),
            None => format!("role `{role}`: {cause}"),
        };
        Some(Fault::new(kind, message))
    }

    /// The error for the paused session, or for one of its child sessions.
    pub(super) fn pause(reason: &str, child: Option<&str>) -> Self {
        if let Some(violation) = Fault::violation(reason) {
            return violation;
        }
        let session = child.map_or_else(|| "the session".to_owned(), |id| format!("the child session `{id}`"));
        if let Some(waits) = reason.strip_prefix("deadlock: ") {
            let place = if child.is_some() { format!(" in {session}") } else { String::new() };
            return Fault::new(Kind::Deadlock, format!("no role can continue{place}: {waits}"));
        }
        let repeated = split_role(reason).and_then(|(role, rest)| {
            let (error, count, rest) = split_failures(rest.strip_prefix("raised ")?)?;
            Some(format!("role `{role}` failed {count} times: {error}{rest}"))
        });
        let summary = repeated.as_deref().unwrap_or(reason);
        let mut fault = Fault::of_session(Kind::Paused, &format!("{session} is paused"), reason, summary);
        if let Some((role, id)) = fault.culprit.as_mut().zip(child) {
            *role = format!("{id}/{role}");
        }
        fault
    }

    /// The error of a finished session.
    pub(super) fn ending(status: Status, reason: &str) -> Option<Self> {
        let (kind, heading, summary) = match status {
            Status::Completed => return None,
            Status::TimedOut => (Kind::TimedOut, "the session timed out", "the app's timeout has passed"),
            Status::Cancelled => (Kind::Cancelled, "the session was cancelled", reason),
            _ => {
                let error = split_role(reason).and_then(|(_, rest)| rest.strip_prefix("failed: "));
                (Kind::Failed, "the session failed", error.unwrap_or(reason))
            }
        };
        Some(Fault::of_session(kind, heading, reason, summary))
    }

    fn of_session(kind: Kind, heading: &str, reason: &str, summary: &str) -> Self {
        Fault {
            reason: reason.to_owned(),
            summary: summary.to_owned(),
            culprit: split_role(reason).map(|(role, _)| role.to_owned()),
            ..Fault::new(kind, format!("{heading}: {summary}"))
        }
    }
}

/// The role with which a reason begins, and the rest.
fn split_role(reason: &str) -> Option<(&str, &str)> {
    let (role, rest) = reason.strip_prefix("role `")?.split_once('`')?;
    Some((role, rest.trim_start()))
}

/// The text before the number of failures, that number, and the text after it.
fn split_failures(text: &str) -> Option<(&str, &str, &str)> {
    let (head, after) = text.rsplit_once(" at the same place)")?;
    let (before, count) = head.rsplit_once(" (failure ")?;
    Some((before, count, after))
}

/// What a replay had to do, and what it did.
fn split_difference(cause: &str) -> Option<(&str, &str)> {
    let (_, rest) = cause.strip_prefix("its replay differs at ")?.split_once(": it has to ")?;
    let (before, rest) = rest.rsplit_once(", but it ")?;
    Some((before, rest.split_once(';')?.0))
}
