//! The reasons for which the agent stops a running role, such as a protocol violation or a replay that differs.

use std::fmt;

use rekindle_model::reply::Refusal;

use super::diagnosis::{Cause, Mismatch};

/// It is displayed as the end of a sentence about the role.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The session's protocol does not allow the action.
    Protocol(String),
    /// A frame is invalid, or exceeds a limit.
    Frame(String),
    /// The replay differs from the journal. `at` names an event, or a place in the code.
    Divergence { at: Option<String>, what: String, mismatch: Option<Box<Mismatch>> },
}

impl Violation {
    pub(crate) fn divergence(what: String) -> Self {
        Violation::Divergence { at: None, what, mismatch: None }
    }

    pub(crate) fn to_cause(&self, role: &str) -> Cause {
        let (role, what) = (role.to_owned(), self.to_string());
        match self {
            Violation::Protocol(_) | Violation::Frame(_) => Cause::Violation { role, what },
            Violation::Divergence { mismatch, .. } => {
                Cause::Divergence { role, what, mismatch: mismatch.as_deref().cloned() }
            }
        }
    }

    pub(crate) fn followed_by(mut self, text: &str) -> Self {
        let (Violation::Protocol(what) | Violation::Frame(what) | Violation::Divergence { what, .. }) = &mut self;
        what.push_str(text);
        self
    }
}

impl From<Refusal> for Violation {
    fn from(refusal: Refusal) -> Self {
        Violation::Frame(refusal.to_string())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Protocol(what) | Violation::Frame(what) => f.write_str(what),
            Violation::Divergence { at: None, what, .. } => write!(f, "its replay differs: {what}"),
            Violation::Divergence { at: Some(at), what, .. } => write!(f, "its replay differs at {at}: {what}"),
        }
    }
}
