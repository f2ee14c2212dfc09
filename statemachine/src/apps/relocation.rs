//! Restarts and moves that an operator requests. Neither is a failure: a role stops at the same point as for a drain.
//!
//! A restart replaces one role's instance. For a move, the agent releases the whole session, and the leader's next placement follows the
//! session's destinations. The next assignment gives every role a new instance, and so completes all requests.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::command::{AppReply, Host, Refusal};
use super::directive::ToAgent;
use super::revision::{RevisionSpec, unknown_role};
use super::session::AppSession;
use super::spread::{self, Seat};
use super::{ApplyContext, Apps, control};
use crate::ids::{AgentId, Generation, SessionId};

/// The requests since the session's last assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Relocations {
    /// By role, the entry that last asked for its restart.
    pub restarts: BTreeMap<RoleId, u64>,
    /// Empty unless the session has to move. A session that is not spread has one destination for all its roles.
    pub destinations: BTreeMap<RoleId, AgentId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelocationRequest {
    pub id: SessionId,
    pub generation: Generation,
    pub role: String,
    /// `None` restarts the role where it is.
    pub to: Option<Host>,
}

impl Apps {
    /// The session and the role that an operator has named, if the role can be restarted.
    pub fn role_to_relocate(&self, id: &SessionId, name: &str) -> Result<(&AppSession, RoleId), Refusal> {
        let session = control::unfinished_in(self, id)?;
        let spec = self.spec_of(session);
        let network = session.network(spec);
        let names = || network.roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>();
        let role = network.role(name).ok_or_else(|| unknown_role(name, &names()))?;
        if spec.is_external(name) {
            return Err(Refusal::Invalid(format!("role `{name}` is external, so it has no process")));
        }
        if session.stop.is_some() {
            return Err(Refusal::Invalid(format!("session `{id}` is stopping")));
        }
        if session.host().is_none() && !session.delegations().is_empty() {
            return Err(Refusal::QueueFull(format!("session `{id}` is recovering from the loss of its agent")));
        }
        Ok((session, role))
    }
}

impl AppSession {
    /// The agent that runs a role, or its first voting copy.
    pub fn host_of_role(&self, role: RoleId) -> Option<&Host> {
        self.host_of(Seat { role, copy: 0 })
    }

    /// Where an operator wants its roles to run next.
    pub fn destinations(&self) -> impl Iterator<Item = (RoleId, &AgentId)> {
        self.relocations.iter().flat_map(|it| &it.destinations).map(|(role, agent)| (*role, agent))
    }

    /// The directive with the pending requests, if any. It follows each assignment and notification.
    pub fn relocation_directive(&self) -> Option<ToAgent> {
        let relocations = self.relocations.clone()?;
        Some(ToAgent::Relocate { session: self.generation, epoch: self.epoch, relocations })
    }

    /// The destinations that move one role. The other roles of a spread session stay on their agents.
    fn destinations_with(&self, spec: &RevisionSpec, role: RoleId, to: &AgentId) -> BTreeMap<RoleId, AgentId> {
        let mut destinations = BTreeMap::new();
        if spec.spread.is_some() {
            let seats = spread::seats(spec, self.network(spec)).filter(|(_, role)| role.replicas.unwrap_or(1) < 2);
            destinations.extend(seats.filter_map(|(seat, _)| Some((seat.role, self.host_of(seat)?.agent.clone()))));
            destinations.extend(self.destinations().map(|(role, agent)| (role, agent.clone())));
        }
        destinations.insert(role, to.clone());
        destinations
    }
}

pub(super) fn request(context: &mut ApplyContext<'_>, request: &RelocationRequest) -> Result<AppReply, Refusal> {
    let (session, role) = context.state.role_to_relocate(&request.id, &request.role)?;
    if session.generation != request.generation {
        return Err(Refusal::Stale);
    }
    let (spec, name) = (context.state.spec_of(session), &request.role);
    let host = session.host_of_role(role);
    let destinations = match &request.to {
        None if host.is_none() => return Ok(AppReply::Done),
        None => None,
        Some(_) if spec.spread.is_some() && spec.settings(name).and_then(|it| it.replicas).unwrap_or(1) > 1 => {
            return Err(Refusal::Invalid(format!(
                "role `{name}` has voting copies on several agents\nhint: `rekindle agent drain` moves those of one agent"
            )));
        }
        Some(to) if host == Some(to) && session.destinations().next().is_none() => return Ok(AppReply::Done),
        Some(to) if host != Some(to) && !context.cluster.accepts(to, &session.id) => {
            return Err(Refusal::Invalid(format!("agent `{}` does not accept the session", to.agent)));
        }
        Some(to) => Some(session.destinations_with(spec, role, &to.agent)),
    };
    let entry = context.entry;
    context.change(request.generation, |session, _, effects| {
        let relocations = session.relocations.get_or_insert_default();
        match destinations {
            Some(destinations) => relocations.destinations = destinations,
            None => _ = relocations.restarts.insert(role, entry),
        }
        // A waiting session is not woken.
        if session.host().is_some() {
            session.notify(effects);
        }
        AppReply::Done
    })
}
