//! `RestartRole` and `MoveRole` for app sessions. The leader chooses the agent of a move, because only it knows the agents' resources.

use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Command, RelocationRequest};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Rejection};
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::rules::placement::relocation::role_to_relocate;

use crate::leader::handle::{ClusterHandle, unreadable};
use crate::leader::scheduler::placement::Placement;

/// The role that a request refers to.
pub(crate) struct NamedRole<'a> {
    pub(crate) id: SessionId,
    /// The session's generation; 0 matches any.
    pub(crate) generation: u64,
    pub(crate) role: &'a str,
}

impl NamedRole<'_> {
    pub(crate) fn restart(&self, cluster: &ClusterHandle) -> Result<EntryCommand, RequestError> {
        let machine = cluster.replica.machine();
        self.check_unfinished(cluster, &machine)?;
        self.command(&machine, None)
    }

    /// The command that moves the role to `agent` or, if that is empty, to any agent other than the current one.
    pub(crate) fn move_to(&self, cluster: &ClusterHandle, agent: &str) -> Result<EntryCommand, RequestError> {
        let (offers, machine) = (cluster.replica.notifications().hosts(), cluster.replica.machine());
        self.check_unfinished(cluster, &machine)?;
        let (session, role) = role_to_relocate(machine.state().apps(), &self.id, self.role)?;
        let current = session.host_of_role(role);
        if current.map_or("", |host| &host.agent.0) == agent {
            // The role is already on that agent, or it has none and none was named. In both cases the command changes nothing.
            return self.command(&machine, current.cloned());
        }
        let is_allowed = |host: &Host| if agent.is_empty() { Some(host) != current } else { host.agent.0 == agent };
        match Placement::new(&machine, offers).destination(session, self.role, is_allowed) {
            Some(to) => self.command(&machine, Some(to)),
            None if agent.is_empty() => Err(Rejection::NoOtherAgent { role: self.role.to_owned() }.into()),
            None => Err(unfit(&machine, self.role, agent).into()),
        }
    }

    fn check_unfinished(&self, cluster: &ClusterHandle, machine: &StateMachine) -> Result<(), RequestError> {
        let finished = cluster.consensus.history().find(machine.state().apps(), &self.id).map_err(unreadable)?;
        finished.map_or(Ok(()), |_| Err(Refusal::Finished(self.id.clone()).into()))
    }

    fn command(&self, machine: &StateMachine, to: Option<Host>) -> Result<EntryCommand, RequestError> {
        let (id, named) = (self.id.clone(), Generation(self.generation));
        let generation = role_to_relocate(machine.state().apps(), &id, self.role)?.0.generation;
        if ![Generation::UNNAMED, generation].contains(&named) {
            return Err(Rejection::StaleGeneration { session: id, current: generation, named }.into());
        }
        let request = RelocationRequest { id, generation, role: self.role.to_owned(), to };
        Ok(EntryCommand::Engine(Command::Relocate(Box::new(request))))
    }
}

fn unfit(machine: &StateMachine, role: &str, agent: &str) -> Refusal {
    let why = if machine.state().agents().any(|known| known.id.0 == agent) {
        "it takes no new sessions, or lacks the namespace, the labels or free resources"
    } else {
        "no such agent is running"
    };
    let agent = excerpt(agent, limits::NAME_BYTES);
    Refusal::Invalid(format!(
        "role `{role}` cannot move to `{agent}`: {why}\nhint: `rekindle agent list` shows the agents"
    ))
}
