//! A session whose roles checkpoint on request is never paused by a limit, provided that all agents receive the requests in time.

use rekindle_statemachine::command::{AgentReport, Command};
use rekindle_statemachine::reasons::StopReason;
use rekindle_statemachine::session::Session;

use super::broken;

/// The state of this check.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// Whether a fault may have delayed a checkpoint request. If so, a pause at a limit is legitimate.
    pub(crate) delayed: bool,
    /// Number of checkpoint requests.
    pub(crate) requests: u64,
}

impl Limits {
    /// Called after each log entry.
    pub(crate) fn check(&mut self, command: &Command, session: &Session) {
        self.requests += u64::from(matches!(command, Command::Report(AgentReport::RequestCheckpoints { .. })));
        if let Some(pause) =
            session.paused.as_ref().filter(|pause| !self.delayed && matches!(pause.reason, StopReason::AtLimit { .. }))
        {
            broken("limits", format!("a healthy session is paused: {}", pause.reason));
        }
    }
}
