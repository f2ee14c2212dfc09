//! Errors of the history of finished sessions: it cannot be read, or exceeds its size budget.

use std::fmt::Display;

use rekindle_proto::status::{HISTORY_FULL, RequestError};
use rekindle_statemachine::ids::SessionId;

use super::ClusterService;

pub(crate) fn unreadable(error: impl Display) -> RequestError {
    RequestError::Unfit { reason: "HISTORY_UNREADABLE", message: format!("the history cannot be read: {error}") }
}

impl ClusterService {
    /// Rejects a new session while the history is over its budget. Records are never deleted before `keep` ends to free space.
    pub(crate) fn check_history_budget(&self, session: &str) -> Result<(), RequestError> {
        let state = self.replica.state();
        let apps = state.apps();
        let (bytes, budget) = (apps.history().bytes(), self.history_budget.bytes(apps.history()));
        let id = SessionId(session.to_owned());
        if bytes < budget
            || apps.find(&id).is_some()
            || state.session(&id).is_some()
            || self.consensus.history().find(apps, &id).map_err(unreadable)?.is_some()
        {
            return Ok(());
        }
        let message = format!(
            "the history of finished sessions has {bytes} bytes, and its budget is {budget}\n\
             hint: raise `--history-budget` on the nodes, delete finished sessions, or wait until their `keep` has passed"
        );
        Err(RequestError::Unfit { reason: HISTORY_FULL, message })
    }
}
