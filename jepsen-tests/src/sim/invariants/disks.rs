//! No agent misses a message that the log takes for kept on its disk, unless a disk was replaced by an older copy.

use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{AgentReport, Command};

use super::broken;

/// For each command, as long as no copy was played back.
pub(crate) fn check(command: &Command) {
    if let Command::Report(AgentReport::ReportFailure { kind: FailureKind::Host, role, .. }) = command {
        broken("disks", format!("the log depends on messages to {role:?} that were never on its disk"));
    }
}
