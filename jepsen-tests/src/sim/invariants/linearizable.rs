//! The client history is linearizable, and in the log's order: no acknowledged write is lost, and no read is stale.

use super::broken;
use crate::checkers::names::{Call, Names};
use crate::checkers::settling::Log;
use crate::checkers::{CheckResult, linearizable, order};
use crate::load::commands::{NameOperation, changes};

pub(crate) const NAME: &str = "linearizable";

/// Checks the history. Returns whether the checker reached a result within its limits.
pub(crate) fn holds(heard: &[NameOperation], log: &Log) -> bool {
    let (settled, name) = (log.settle(heard), |call: &Call| call.name().to_owned());
    let answers = linearizable::check(&Names, &settled, name).and(order::check(&Names, &changes(&settled), name));
    match log.check(heard).and(answers) {
        CheckResult::Violated(findings) => broken(NAME, findings.join("\n")),
        CheckResult::Holds { .. } => true,
        CheckResult::Undecided(_) | CheckResult::Stalled(_) => false,
    }
}
