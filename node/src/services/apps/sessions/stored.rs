//! Serves the deployment sessions that releases up to 0.8.0 stored, in the form of app sessions. No agent runs them.

use rekindle_proto::status::RequestError;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::apps::command::Action;
use rekindle_statemachine::apps::history::{Kind, snapshot_key};
use rekindle_statemachine::apps::summary::{Details, Summary};
use rekindle_statemachine::command::Command;
use rekindle_statemachine::ids::{Generation, SessionId};
use rekindle_statemachine::{State, StateMachine};

use crate::services::cluster::ClusterService;
use crate::services::cluster::history::unreadable;

/// A stored session, in a state that has it.
pub(crate) struct Stored {
    state: State,
    pub(crate) summary: Summary,
}

/// Looks in the state, and then in the history, which has a state of its own for each such session.
pub(crate) fn find(cluster: &ClusterService, id: &SessionId) -> Result<Option<Stored>, RequestError> {
    let history = cluster.consensus.history();
    let (mut state, finished) = cluster.replica.with_state(|state, _| {
        (state.view(), if state.session(id).is_none() { history.find(state.apps(), id) } else { Ok(None) })
    });
    let clock = state.app_clock();
    if finished.map_err(unreadable)?.is_some_and(|finished| matches!(finished.kind, Kind::Deployment { .. }))
        && let Some(snapshot) = history.get(&snapshot_key(id)).map_err(unreadable)?
    {
        state = StateMachine::restore(&snapshot).map_err(unreadable)?.view();
    }
    let summary = state.stored_session(id).map(|stored| stored.summary(clock));
    Ok(summary.map(|summary| Stored { state, summary }))
}

/// The sessions in the state that a client may see. Those in the history are found only by their ids.
pub(super) fn list(state: &State, access: &Access) -> Vec<Summary> {
    let visible = state.sessions().filter(|session| access.covers(&session.id.0));
    visible.filter_map(|session| Some(state.stored_session(&session.id)?.summary(state.app_clock()))).collect()
}

impl Stored {
    pub(super) fn details(&self, cluster: &ClusterService) -> Option<Details> {
        Some(self.state.stored_session(&self.summary.id)?.details(cluster.replica.view().app_clock()))
    }

    /// The command that performs a client's action.
    pub(crate) fn control(&self, action: Action) -> Result<Command, RequestError> {
        let (session, generation): (_, Generation) = (self.summary.id.clone(), self.summary.generation);
        match action {
            Action::Cancel | Action::Terminate => Ok(Command::CancelSession { session, generation }),
            Action::Delete => Ok(Command::DeleteSession { session, generation }),
            _ => Err(self.refusal()),
        }
    }

    /// The error for a request that needs an app session.
    pub(crate) fn refusal(&self) -> RequestError {
        let id = &self.summary.id;
        RequestError::invalid(if self.summary.finished.is_some() {
            format!("session `{id}` has finished under an earlier release, so it can only be read or deleted")
        } else {
            format!(
                "an earlier release started session `{id}`, and it does not run yet\n\
                 hint: `rekindle session start FILE --session {id}` continues it"
            )
        })
    }
}
