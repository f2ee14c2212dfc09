//! The reasons for which the agent stops a running role, such as a protocol violation or a replay that differs.

use std::fmt;

use rekindle_statemachine::apps::command::Refusal;

/// It is displayed as the end of a sentence about the role.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// The session's protocol does not allow the action.
    Protocol(String),
    /// A frame is invalid, or exceeds a limit.
    Frame(String),
    /// The replay differs from the journal. `at` names an event, or a place in the code.
    Divergence { at: Option<String>, what: String },
}

impl Violation {
    pub(crate) fn divergence(what: String) -> Self {
        Violation::Divergence { at: None, what }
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
            Violation::Divergence { at: None, what } => write!(f, "its replay differs: {what}"),
            Violation::Divergence { at: Some(at), what } => write!(f, "its replay differs at {at}: {what}"),
        }
    }
}
