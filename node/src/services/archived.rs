//! Reads finished deployment-file sessions from the history, and enforces the history's size budget.

use std::fmt::Display;

use rekindle_proto::status::{HISTORY_FULL, RequestError};
use rekindle_statemachine::apps::history::{Kind, snapshot_key};
use rekindle_statemachine::ids::SessionId;
use rekindle_statemachine::{StateMachine, View};

use super::cluster::ClusterService;

pub(super) fn unreadable(error: impl Display) -> RequestError {
    RequestError::Unfit { reason: "HISTORY_UNREADABLE", message: format!("the history cannot be read: {error}") }
}

impl ClusterService {
    /// The current state, or, for a session that has moved to the history, a state that holds only that session.
    pub(super) fn view_with(&self, session: &str) -> Result<View, RequestError> {
        let (id, history) = (SessionId(session.to_owned()), self.consensus.history());
        let (view, finished) = self.replica.with_state(|state, _| {
            (state.view(), if state.session(&id).is_none() { history.find(state.apps(), &id) } else { Ok(None) })
        });
        let finished = finished.map_err(unreadable)?;
        if !finished.is_some_and(|finished| matches!(finished.kind, Kind::Deployment { .. })) {
            return Ok(view);
        }
        match history.get(&snapshot_key(&id)).map_err(unreadable)? {
            Some(snapshot) => Ok(StateMachine::restore(&snapshot).map_err(unreadable)?.view()),
            // The record has expired since the state was read.
            None => Ok(view),
        }
    }

    /// Rejects a new session while the history is over its budget. Records are never deleted before `keep` ends to free space.
    pub(super) fn check_history_budget(&self, session: &str) -> Result<(), RequestError> {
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
