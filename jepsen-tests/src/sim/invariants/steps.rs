//! What is done outside is done once for a key, unless it may be done twice, and whoever asks for it again hears what came of it.

use std::fmt::Debug;

use rekindle_protocol::image::RoleId;

use super::broken;

/// A process is the first one to do a step, as it was told. `before`: what came of it earlier.
pub(crate) fn check_act(role: RoleId, key: &str, before: &[u64]) {
    if !before.is_empty() {
        broken("steps", format!("{role:?} is instructed to run step {key}, but has already run it: {before:?}"));
    }
}

/// A process hears what came of a step.
pub(crate) fn check_result(role: RoleId, key: &str, heard: Option<u64>, results: &[u64]) {
    if heard.is_none_or(|heard| !results.contains(&heard)) {
        broken("steps", format!("{role:?} receives {heard:?} as the result of step {key}, but it was {results:?}"));
    }
}

/// Every process continues with the same result of a step, even of one that may run twice.
pub(crate) fn check_same(role: RoleId, key: &str, before: u64, now: u64) {
    if before != now {
        broken("steps", format!("{role:?} continued with {before} as the result of step {key}, and now with {now}"));
    }
}

/// A process hears something of a step that it has not asked for.
pub(crate) fn nobody_asked(role: RoleId, errand: &dyn Debug, heard: &str) -> ! {
    broken("steps", format!("{role:?} receives `{heard}` for a step, but is at {errand:?}"))
}
