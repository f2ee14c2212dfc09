//! A step's side effect happens once per key unless it is idempotent, and a repeated request gets the recorded result.

use std::fmt::Debug;

use rekindle_protocol::image::RoleId;

use super::broken;

/// Checks a process that was told it is the first to run a step. `before` holds the step's earlier results.
pub(crate) fn check_act(role: RoleId, key: &str, before: &[u64]) {
    if !before.is_empty() {
        broken("steps", format!("{role:?} is instructed to run step {key}, but has already run it: {before:?}"));
    }
}

/// Checks the result that a process receives for a step.
pub(crate) fn check_result(role: RoleId, key: &str, heard: Option<u64>, results: &[u64]) {
    if heard.is_none_or(|heard| !results.contains(&heard)) {
        broken("steps", format!("{role:?} receives {heard:?} as the result of step {key}, but it was {results:?}"));
    }
}

/// Checks that every process continues with the same result of a step, even if the step may run twice.
pub(crate) fn check_same(role: RoleId, key: &str, before: u64, now: u64) {
    if before != now {
        broken("steps", format!("{role:?} continued with {before} as the result of step {key}, and now with {now}"));
    }
}

/// Fails because a process received a step reply that it did not request.
pub(crate) fn nobody_asked(role: RoleId, errand: &dyn Debug, heard: &str) -> ! {
    broken("steps", format!("{role:?} receives `{heard}` for a step, but is at {errand:?}"))
}
