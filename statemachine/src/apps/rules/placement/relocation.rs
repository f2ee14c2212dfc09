//! Checks and stores an operator's request to restart a role or to move it to another agent. Neither is a failure: a role stops at the same
//! point as for a drain.
//!
//! A restart replaces one role's instance. For a move, the agent releases the whole session, and the leader's next placement follows the
//! session's destinations. The next assignment gives every role a new instance, and so completes all requests.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;

use crate::apps::model::revision::find_role;
use crate::apps::model::session::placement::seats;
use crate::apps::model::{RelocationRequest, RevisionSpec, SessionHead};
use crate::apps::rules::context::ApplyContext;
use crate::apps::state::{Apps, unfinished_in};
use crate::ids::{AgentId, SessionId};
use crate::reply::{AppReply, Refusal};

impl Apps {
    /// The session and the role that an operator has named, if the role can be restarted.
    pub fn role_to_relocate(&self, id: &SessionId, name: &str) -> Result<(&SessionHead, RoleId), Refusal> {
        let session = unfinished_in(self, id)?;
        let spec = self.spec_of(session);
        let network = session.network(spec);
        let role = find_role(network, name)?;
        if spec.is_external(name) {
            return Err(Refusal::Invalid(format!("role `{name}` is external, so it has no process")));
        }
        if session.lifecycle.stop.is_some() {
            return Err(Refusal::Invalid(format!("session `{id}` is stopping")));
        }
        if session.host().is_none() && !session.placement.delegations().is_empty() {
            return Err(Refusal::QueueFull(format!("session `{id}` is recovering from the loss of its agent")));
        }
        Ok((session, role))
    }
}

/// The destinations that move one role. The other roles of a spread session stay on their agents.
fn destinations_with(
    session: &SessionHead,
    spec: &RevisionSpec,
    role: RoleId,
    to: &AgentId,
) -> BTreeMap<RoleId, AgentId> {
    let mut destinations = BTreeMap::new();
    if spec.spread.is_some() {
        let seats = seats(spec, session.network(spec)).filter(|(_, role)| role.replicas.unwrap_or(1) < 2);
        destinations.extend(seats.filter_map(|(seat, _)| Some((seat.role, session.host_of(seat)?.agent.clone()))));
        destinations.extend(session.placement.destinations().map(|(role, agent)| (role, agent.clone())));
    }
    destinations.insert(role, to.clone());
    destinations
}

pub(crate) fn request(context: &mut ApplyContext<'_>, request: &RelocationRequest) -> Result<AppReply, Refusal> {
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
        Some(to) if host == Some(to) && session.placement.destinations().next().is_none() => return Ok(AppReply::Done),
        Some(to) if host != Some(to) && !context.leases.accepts(to, &session.id) => {
            return Err(Refusal::Invalid(format!("agent `{}` does not accept the session", to.agent)));
        }
        Some(to) => Some(destinations_with(session, spec, role, &to.agent)),
    };
    let entry = context.entry;
    context.change(request.generation, |session, _, effects| {
        let relocations = session.placement.relocations.get_or_insert_default();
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
