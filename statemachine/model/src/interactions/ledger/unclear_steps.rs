//! Defines the record of a role's steps that have failed without showing whether they have acted. [`unclear`](super::unclear) has the rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The unclear steps of one role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclearSteps {
    /// Those that may run again under their idempotency keys, by id.
    pub(super) open: BTreeMap<String, UnclearStep>,
    /// The others by name: their number, and the first of them.
    pub(super) closed: BTreeMap<String, (u64, UnclearStep)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnclearStep {
    pub key: String,
    pub name: String,
    /// For display.
    pub arguments: String,
    /// A checkpoint has passed it.
    pub is_passed: bool,
}

impl UnclearStep {
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.name.len() + self.arguments.len()
    }
}

impl UnclearSteps {
    pub(crate) fn bytes(&self) -> usize {
        self.open.values().chain(self.closed.values().map(|(_, step)| step)).map(UnclearStep::bytes).sum()
    }
}
