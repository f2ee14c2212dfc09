//! Checks and stores an operator's request to restart a role or to move it to another agent. Neither is a failure: a role stops at the same
//! point as for a drain.
//!
//! A restart replaces one role's instance. For a move, the agent releases the whole session, and the leader's next placement follows the
//! session's destinations. The next assignment gives every role a new instance, and so completes all requests.

use std::collections::BTreeMap;

use rekindle_model::command::RelocationRequest;
use rekindle_model::ids::{AgentId, SessionId};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::{RevisionSpec, find_role};
use rekindle_model::session::SessionHead;
use rekindle_model::session::placement::seats;
use rekindle_protocol::image::RoleId;
use rekindle_state::tables::{Apps, unfinished_in};

use crate::rules::context::ApplyContext;

/// The session and the role that an operator has named, if the role can be restarted.
pub fn role_to_relocate<'a>(apps: &'a Apps, id: &SessionId, name: &str) -> Result<(&'a SessionHead, RoleId), Refusal> {
    let session = unfinished_in(apps, id)?;
    let spec = apps.spec_of(session);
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

pub(crate) fn request(context: &mut ApplyContext<'_>, request: &RelocationRequest) -> Result<Reply, Refusal> {
    let (session, role) = role_to_relocate(context.state, &request.id, &request.role)?;
    if session.generation != request.generation {
        return Err(Refusal::Stale);
    }
    let (spec, name) = (context.state.spec_of(session), &request.role);
    let host = session.host_of_role(role);
    let destinations = match &request.to {
        None if host.is_none() => return Ok(Reply::Done),
        None => None,
        Some(_) if spec.spread.is_some() && spec.settings(name).and_then(|it| it.replicas).unwrap_or(1) > 1 => {
            return Err(Refusal::Invalid(format!(
                "role `{name}` has voting copies on several agents\nhint: `rekindle agent drain` moves those of one agent"
            )));
        }
        Some(to) if host == Some(to) && session.placement.destinations().next().is_none() => return Ok(Reply::Done),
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
        Reply::Done
    })
}
