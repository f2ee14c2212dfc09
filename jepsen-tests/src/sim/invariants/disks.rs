//! No agent lacks a message that the log assumes to be on its disk, unless a disk was replaced by an older copy.

use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{AgentReport, Command};

use super::broken;

/// Called for each command, as long as no disk was replaced by a copy.
pub(crate) fn check(command: &Command) {
    if let Command::Report(AgentReport::ReportFailure { kind: FailureKind::Host, role, .. }) = command {
        broken("disks", format!("the log depends on messages to {role:?} that were never on its disk"));
    }
}
