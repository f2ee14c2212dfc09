//! Builds the errors that clients get if the history store cannot be read, and rejects new sessions while the node has no capacity for
//! them.

use std::fmt::Display;

use rekindle_proto::status::{HISTORY_FULL, RequestError};
use rekindle_statemachine::apps::command::Refusal;
use rekindle_statemachine::ids::SessionId;

use super::ClusterService;
use crate::state::capacity::Shortage;

pub(crate) fn unreadable(error: impl Display) -> RequestError {
    RequestError::Unfit { reason: "HISTORY_UNREADABLE", message: format!("the history cannot be read: {error}") }
}

impl ClusterService {
    /// Rejects a new session while this node lacks the capacity for it. Records are never deleted before `keep` ends to free space.
    pub(crate) fn check_capacity(&self, session: &str) -> Result<(), RequestError> {
        let state = self.replica.state();
        let Some(shortage) = self.capacity.shortage(&state) else { return Ok(()) };
        let id = SessionId(session.to_owned());
        if state.apps().find(&id).is_some()
            || state.session(&id).is_some()
            || self.consensus.history().find(state.apps(), &id).map_err(unreadable)?.is_some()
        {
            return Ok(());
        }
        let message = format!("{}\nhint: {}", shortage.cause(), shortage.hint());
        Err(match shortage {
            Shortage::Memory { .. } => Refusal::QueueFull(message).into(),
            Shortage::Budget { .. } | Shortage::Disk { .. } => RequestError::Unfit { reason: HISTORY_FULL, message },
        })
    }
}
