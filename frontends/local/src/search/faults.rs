//! Defines the errors that a test reports, such as a deadlock or nondeterminism, and derives them from why a session paused or ended.

use rekindle_agent_core::{Cause, Mismatch};
use rekindle_model::reply::Rejection;
use rekindle_model::session::lifecycle::Status;
use serde::Serialize;

use super::parts::Script;
use crate::simulated::Reason;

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
    pub(super) fn violation(reason: Reason<'_>) -> Option<Self> {
        Some(match reason.cause? {
            Cause::Violation { role, what } => Fault::new(Kind::Protocol, about_role(role, what)),
            Cause::Divergence { role, what, mismatch: None } => {
                Fault::new(Kind::Nondeterminism, about_role(role, what))
            }
            Cause::Divergence { role, mismatch: Some(Mismatch { recorded, actual }), .. } => {
                let actual = actual.replacen("runs step", "waits for step", 1);
                let message =
                    format!("on replay, role `{role}` {actual}, but in the first run it had to {recorded}; {ADVICE}");
                Fault::new(Kind::Nondeterminism, message)
            }
            Cause::CrashLoop { .. } | Cause::Compensation { .. } | Cause::Failure { .. } | Cause::Deadlock { .. } => {
                return None;
            }
        })
    }

    /// The error for the paused session, or for one of its child sessions.
    pub(super) fn pause(reason: Reason<'_>, child: Option<&str>) -> Self {
        if let Some(violation) = Fault::violation(reason) {
            return violation;
        }
        let Reason { text, cause, remark } = reason;
        let session = child.map_or_else(|| "the session".to_owned(), |id| format!("the child session `{id}`"));
        let heading = format!("{session} is paused");
        let culprit = |role: &str| Some(child.map_or_else(|| role.to_owned(), |id| format!("{id}/{role}")));
        match cause {
            Some(Cause::Deadlock { waits }) => {
                let place = if child.is_some() { format!(" in {session}") } else { String::new() };
                Fault::new(Kind::Deadlock, format!("no role can continue{place}: {waits}{remark}"))
            }
            Some(Cause::CrashLoop { role, error, failures }) => {
                let summary = format!("role `{role}` failed {failures} times: {error}{remark}");
                Fault { culprit: culprit(role), ..Fault::of_session(Kind::Paused, &heading, text, &summary) }
            }
            Some(Cause::Compensation { role }) => {
                Fault { culprit: culprit(role), ..Fault::of_session(Kind::Paused, &heading, text, text) }
            }
            _ => Fault::of_session(Kind::Paused, &heading, text, text),
        }
    }

    /// The error of a finished session.
    pub(super) fn ending(status: Status, Reason { text, cause, remark }: Reason<'_>) -> Option<Self> {
        const FAILED: &str = "the session failed";
        Some(match (status, cause) {
            (Status::Completed, _) => return None,
            (Status::TimedOut, _) => {
                Fault::of_session(Kind::TimedOut, "the session timed out", text, "the app's timeout has passed")
            }
            (Status::Cancelled, _) => Fault::of_session(Kind::Cancelled, "the session was cancelled", text, text),
            (_, Some(Cause::Failure { role, error })) => {
                let summary = format!("{error}{remark}");
                Fault { culprit: Some(role.clone()), ..Fault::of_session(Kind::Failed, FAILED, text, &summary) }
            }
            _ => Fault::of_session(Kind::Failed, FAILED, text, text),
        })
    }

    fn of_session(kind: Kind, heading: &str, reason: &str, summary: &str) -> Self {
        Fault {
            reason: reason.to_owned(),
            summary: summary.to_owned(),
            ..Fault::new(kind, format!("{heading}: {summary}"))
        }
    }
}

/// Makes the role the subject of a description.
fn about_role(role: &str, what: &str) -> String {
    match what.strip_prefix("it ") {
        Some(action) => format!("role `{role}` {action}"),
        None => format!("role `{role}`: {what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_a_fault_follows_from_the_cause_and_not_from_the_wording() {
        let text = "deadlock: role `shop` was stopped: its replay differs";
        let pause = |cause: Option<&Cause>| Fault::pause(Reason { text, cause, remark: "" }, Some("child"));
        assert_eq!(pause(None).code, Kind::Paused);
        assert_eq!(pause(Some(&Cause::Deadlock { waits: String::new() })).code, Kind::Deadlock);
        assert_eq!(
            pause(Some(&Cause::Compensation { role: "shop".to_owned() })).culprit.as_deref(),
            Some("child/shop")
        );
        let violation = Cause::Violation { role: "shop".to_owned(), what: "its replay differs".to_owned() };
        assert_eq!(pause(Some(&violation)).code, Kind::Protocol);
        let fault = pause(Some(&Cause::CrashLoop { role: "shop".to_owned(), error: "Oops".to_owned(), failures: 8 }));
        assert_eq!(fault.culprit.as_deref(), Some("child/shop"));
        assert_eq!(fault.summary, "role `shop` failed 8 times: Oops");
    }
}
