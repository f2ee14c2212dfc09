//! The states of a call that a rollback has cut off, and the transitions between them: it is undecided at first, and then kept for the role
//! to repeat, compensated, or listed for an operator to check.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It is new, or was displaced at level 6.
    #[default]
    Unsorted,
    /// It waits for the pivot.
    Pending,
    Kept,
    /// It has to be compensated.
    Undoing,
    /// It is reported, and an equal request still claims it.
    Orphaned,
    /// No cut has displaced it. The worker that holds it compensates it, or else the agent accepts it as a discrepancy.
    Detached,
}

#[derive(Clone, Copy, Debug)]
pub enum Transition {
    /// A cut submits it to the next pivot.
    Submit,
    Detach,
    Keep,
    Undo,
    Orphan,
}

impl Standing {
    /// Makes every change of a standing. A transition that does not apply is ignored, so a leftover that was given up is never kept again.
    pub fn apply(&mut self, transition: Transition) {
        *self = match (*self, transition) {
            (Standing::Unsorted | Standing::Kept, Transition::Submit) => Standing::Pending,
            (Standing::Unsorted, Transition::Detach) => Standing::Detached,
            (Standing::Pending, Transition::Keep) => Standing::Kept,
            (_, Transition::Undo) => Standing::Undoing,
            (_, Transition::Orphan) => Standing::Orphaned,
            (standing, Transition::Submit | Transition::Detach | Transition::Keep) => standing,
        };
    }
}
