//! What clients heard can be explained, and by the log's own order: no acknowledged change is lost, and no read is older than what was
//! known.

use super::broken;
use crate::checkers::names::{Call, Names};
use crate::checkers::settling::Log;
use crate::checkers::{CheckResult, linearizable, order};
use crate::load::commands::{NameOperation, logged};

pub(crate) const NAME: &str = "linearizable";

/// Whether that could be judged within bounds.
pub(crate) fn holds(heard: &[NameOperation], log: &Log) -> bool {
    let (settled, name) = (log.settle(heard), |call: &Call| call.name().to_owned());
    let answers = linearizable::check(&Names, &settled, name).and(order::check(&Names, &logged(&settled), name));
    match log.check(heard).and(answers) {
        CheckResult::Violated(findings) => broken(NAME, findings.join("\n")),
        CheckResult::Holds { .. } => true,
        CheckResult::Undecided(_) | CheckResult::Stalled(_) => false,
    }
}
