//! Describes as data why a role was stopped, or why a session paused or failed. The log stores only the text of such a reason.

/// What the text of a reason says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// The text with which the recorded reason begins.
    pub text: String,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The role broke its protocol, or sent an invalid frame.
    Violation { role: String, what: String },
    /// The role's replay differs from its journal.
    Divergence { role: String, what: String, mismatch: Option<Mismatch> },
    /// The role has raised an error too often at the same place.
    CrashLoop { role: String, error: String, failures: u32 },
    /// A compensation of the role has used up its attempts.
    Compensation { role: String },
    /// The role has failed the session.
    Failure { role: String, error: String },
    /// Every role waits for another.
    Deadlock { waits: String },
}

/// The event that a replay had to repeat, and what it did instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// Completes "it has to".
    pub recorded: String,
    /// Completes "it".
    pub actual: String,
}
