//! `RestartRole` and `MoveRole` for app sessions. The leader chooses the agent of a move, because only it knows the agents' resources.

use rekindle_proto::status::RequestError;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::apps::command::{AppCommand, Host, Refusal};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::relocation::RelocationRequest;
use rekindle_statemachine::command::{Command, Rejection};
use rekindle_statemachine::ids::{Generation, SessionId};
use rekindle_statemachine::printable::excerpt;

use crate::services::apps::scheduler::placement::Placement;
use crate::services::cluster::ClusterService;
use crate::services::cluster::history::unreadable;

/// The role that a request refers to.
pub(crate) struct NamedRole<'a> {
    pub(crate) id: SessionId,
    /// The session's generation; 0 matches any.
    pub(crate) generation: u64,
    pub(crate) role: &'a str,
}

impl NamedRole<'_> {
    pub(crate) fn restart(&self, cluster: &ClusterService) -> Result<Command, RequestError> {
        let state = cluster.replica.state();
        self.check_unfinished(cluster, &state)?;
        self.command(&state, None)
    }

    /// The command that moves the role to `agent` or, if that is empty, to any agent other than the current one.
    pub(crate) fn move_to(&self, cluster: &ClusterService, agent: &str) -> Result<Command, RequestError> {
        let (offers, state) = (cluster.replica.apps().hosts(), cluster.replica.state());
        self.check_unfinished(cluster, &state)?;
        let (session, role) = state.apps().role_to_relocate(&self.id, self.role)?;
        let current = session.host_of_role(role);
        if current.map_or("", |host| &host.agent.0) == agent {
            // The role is already on that agent, or it has none and none was named. In both cases the command changes nothing.
            return self.command(&state, current.cloned());
        }
        let is_allowed = |host: &Host| if agent.is_empty() { Some(host) != current } else { host.agent.0 == agent };
        match Placement::new(&state, offers).destination(session, self.role, is_allowed) {
            Some(to) => self.command(&state, Some(to)),
            None if agent.is_empty() => Err(Rejection::NoOtherAgent { role: self.role.to_owned() }.into()),
            None => Err(unfit(&state, self.role, agent).into()),
        }
    }

    fn check_unfinished(&self, cluster: &ClusterService, state: &StateMachine) -> Result<(), RequestError> {
        let finished = cluster.consensus.history().find(state.apps(), &self.id).map_err(unreadable)?;
        finished.map_or(Ok(()), |_| Err(Refusal::Finished(self.id.clone()).into()))
    }

    fn command(&self, state: &StateMachine, to: Option<Host>) -> Result<Command, RequestError> {
        let (id, named) = (self.id.clone(), Generation(self.generation));
        let generation = state.apps().role_to_relocate(&id, self.role)?.0.generation;
        if ![Generation::UNNAMED, generation].contains(&named) {
            return Err(Rejection::StaleGeneration { session: id, current: generation, named }.into());
        }
        let request = RelocationRequest { id, generation, role: self.role.to_owned(), to };
        Ok(Command::App(AppCommand::Relocate(Box::new(request))))
    }
}

fn unfit(state: &StateMachine, role: &str, agent: &str) -> Refusal {
    let why = if state.agents().any(|known| known.id.0 == agent) {
        "it takes no new sessions, or lacks the namespace, the labels or free resources"
    } else {
        "no such agent is running"
    };
    let agent = excerpt(agent, limits::NAME_BYTES);
    Refusal::Invalid(format!(
        "role `{role}` cannot move to `{agent}`: {why}\nhint: `rekindle agent list` shows the agents"
    ))
}
