//! Serves the deployment sessions that releases up to 0.8.0 stored, in the form of app sessions. No agent runs them.

use rekindle_legacy::Command as LegacyCommand;
use rekindle_model::cluster::access::Access;
use rekindle_model::command::Action;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::session::summary::{Details, Summary};
use rekindle_proto::status::RequestError;
use rekindle_state::State;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::{Kind, snapshot_key};
use rekindle_statemachine::StateMachine;

use crate::leader::handle::{ClusterHandle, unreadable};

/// A stored session, in a state that has it.
pub(crate) struct Stored {
    state: State,
    pub(crate) summary: Summary,
}

/// Looks in the state, and then in the history, which has a state of its own for each such session.
pub(crate) fn find(cluster: &ClusterHandle, id: &SessionId) -> Result<Option<Stored>, RequestError> {
    let history = cluster.consensus.history();
    let (mut state, finished) = cluster.replica.with_machine(|state, _| {
        (
            state.state().clone(),
            if state.state().deployments.session(id).is_none() {
                history.find(state.state().apps(), id)
            } else {
                Ok(None)
            },
        )
    });
    let clock = state.apps().clock();
    if finished.map_err(unreadable)?.is_some_and(|finished| matches!(finished.kind, Kind::Deployment { .. }))
        && let Some(snapshot) = history.get(&snapshot_key(id)).map_err(unreadable)?
    {
        state = StateMachine::restore(&snapshot).map_err(unreadable)?.state().clone();
    }
    let summary = state.deployments.stored_session(id).map(|stored| stored.summary(clock));
    Ok(summary.map(|summary| Stored { state, summary }))
}

/// The sessions in the state that a client may see. Those in the history are found only by their ids.
pub(super) fn list(state: &State, access: &Access) -> Vec<Summary> {
    let visible = state.deployments.sessions().filter(|session| access.covers(&session.id.0));
    visible
        .filter_map(|session| Some(state.deployments.stored_session(&session.id)?.summary(state.apps().clock())))
        .collect()
}

impl Stored {
    pub(super) fn details(&self, cluster: &ClusterHandle) -> Option<Details> {
        Some(self.state.deployments.stored_session(&self.summary.id)?.details(cluster.replica.view().apps().clock()))
    }

    /// The command that performs a client's action.
    pub(crate) fn control(&self, action: Action) -> Result<EntryCommand, RequestError> {
        let (session, generation): (_, Generation) = (self.summary.id.clone(), self.summary.generation);
        match action {
            Action::Cancel | Action::Terminate => {
                Ok(EntryCommand::Legacy(LegacyCommand::CancelSession { session, generation }))
            }
            Action::Delete => Ok(EntryCommand::Legacy(LegacyCommand::DeleteSession { session, generation })),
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
