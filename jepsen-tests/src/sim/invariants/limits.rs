//! A session whose roles checkpoint when they are asked to is not stopped by a limit, as long as all agents hear the requests in time.

use rekindle_statemachine::command::{AgentReport, Command};
use rekindle_statemachine::reasons::StopReason;
use rekindle_statemachine::session::Session;

use super::broken;

/// The state of this check.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    /// Whether a fault may have kept a request from an agent. A pause at a limit is legitimate then.
    pub(crate) delayed: bool,
    /// Number of checkpoint requests.
    pub(crate) requests: u64,
}

impl Limits {
    /// After each entry.
    pub(crate) fn check(&mut self, command: &Command, session: &Session) {
        self.requests += u64::from(matches!(command, Command::Report(AgentReport::RequestCheckpoints { .. })));
        if let Some(pause) =
            session.paused.as_ref().filter(|pause| !self.delayed && matches!(pause.reason, StopReason::AtLimit { .. }))
        {
            broken("limits", format!("a healthy session is paused: {}", pause.reason));
        }
    }
}
