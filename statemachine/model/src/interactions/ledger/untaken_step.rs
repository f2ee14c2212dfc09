//! Defines the record of a step that has a compensation, and whose result no code has used. [`untaken`](super::untaken) has the rules.

use serde::{Deserialize, Serialize};

use crate::interactions::effects::Call;
use crate::journal::StepOutcome;

/// It has a copy of everything that the compensation needs, because a checkpoint may pass the step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Untaken {
    pub call: Call,
    /// That of its outcome.
    pub order: u64,
    /// It follows in a record of its own, which can refer to the blob store.
    pub outcome: Option<StepOutcome>,
    pub state: UntakenState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UntakenState {
    Open,
    /// A pause names it.
    Shown,
    /// An operator has resumed the session without keeping it.
    Unwanted,
    Kept,
    /// A leftover has taken its place, and is compensated.
    Undone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UntakenNote {
    /// No code has taken the outcome with this `order`.
    Found(u64),
    Show,
    /// The step is compensated if it can be, and otherwise stays listed.
    Undo,
}
