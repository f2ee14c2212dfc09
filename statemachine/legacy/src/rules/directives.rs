//! Builds directives for agents from a session's state, and issues them.
//!
//! Directives are effects of log entries and may be lost or duplicated. The state records which are outstanding, so a
//! new leader resends them. Each is self-contained and idempotent.
//!
//! Invariant: `apply` never builds a directive, because each is as large as its session, and every agent gets one.

use std::collections::BTreeSet;

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::AgentId;
use rekindle_model::shared::SharedMap;
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::Retention;

use crate::command::FailureCause;
use crate::directive::{DirectiveChange, Goal, Order, Place, RestartOrder, Restore, RoleOrder};
use crate::recovery::Restoring;
use crate::saved::SavedState;
use crate::session::{IssuedOrder, Phase, Role, Session};

/// Issues the directive for the current phase to every agent that runs a role of the session, or has a directive for
/// it.
pub(crate) fn order_everyone(session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    let runs = session.roles.iter().filter_map(|role| role.agent.clone());
    let everyone: BTreeSet<AgentId> = runs.chain(session.orders.keys().cloned()).collect();
    order(session, effects, everyone.into_iter().map(|agent| (agent, None)));
}

/// Issues a new directive to each of these agents, with the roles whose positions it must report. All get the same new
/// revision.
pub(crate) fn order(
    session: &mut Session,
    effects: &mut Vec<DirectiveChange>,
    asked: impl Iterator<Item = (AgentId, Option<Vec<RoleId>>)>,
) {
    session.revision += 1;
    let (revision, epoch) = (session.revision, session.epoch);
    for (agent, asked) in asked {
        session.orders.insert(agent.clone(), IssuedOrder { revision, epoch, asked });
        effects.push(DirectiveChange { agent, session: session.id.clone() });
    }
}

/// Keeps only the last change per agent and session, since a directive is built from the state after the entry.
pub(crate) fn once_each(mut effects: Vec<DirectiveChange>) -> Vec<DirectiveChange> {
    let mut seen = BTreeSet::new();
    let mut last = Vec::with_capacity(effects.len());
    while let Some(effect) = effects.pop() {
        if seen.insert((effect.agent.clone(), effect.session.clone())) {
            last.push(effect);
        }
    }
    last.reverse();
    last
}

/// Builds the agent's current order; `None` if the agent does not take part in the session.
pub(crate) fn build_order(
    session: &Session,
    image: &Image,
    agents: &SharedMap<AgentId, Agent>,
    agent: &AgentId,
    level: Level,
) -> Option<Order> {
    let issued = session.orders.get(agent)?;
    let goal = match (&session.phase, &issued.asked) {
        (Phase::Gathering(open), Some(roles)) => Goal::Freeze { recovery: open.opening.number, roles: roles.clone() },
        // The open recovery does not involve this agent so far.
        (Phase::Gathering(_), None) | (Phase::Running, _) => Goal::Run,
        (Phase::Restoring(open), _) => Goal::Restore(Box::new(restore(session, open, image, agents, agent))),
        (Phase::Ended { .. }, _) => Goal::End,
    };
    let (places, stable) = if session.has_ended() {
        (Vec::new(), Vec::new())
    } else {
        (places(session, agents), session.roles.iter().map(|role| role.progress.stable()).collect())
    };
    let (id, generation) = (session.id.clone(), session.generation);
    let here = || session.numbered_roles().filter(|(_, role)| role.agent.as_ref() == Some(agent));
    let leaving = here().filter(|(_, role)| role.placement.has_pending_move()).map(|(id, _)| id).collect();
    let blobs = here().map(|(id, role)| (id, role.progress.blobs())).collect();
    let saves = here().filter(|(_, role)| role.save_at > 0 && !session.has_ended());
    let save_at = saves.map(|(id, role)| (id, role.save_at)).collect();
    let outlived = session.numbered_roles().filter(|(_, role)| role.is_done_without_agent() && !session.has_ended());
    let outlived = outlived.map(|(id, _)| id).collect();
    let IssuedOrder { revision, epoch, .. } = *issued;
    let save_every = session.roles.iter().filter_map(|role| role.save_every).min();
    Some(Order {
        session: id,
        generation,
        epoch,
        revision,
        places,
        stable,
        blobs,
        save_at,
        leaving,
        outlived,
        goal,
        level,
        save_every,
    })
}

/// The location of each role whose agent holds a lease.
fn places(session: &Session, agents: &SharedMap<AgentId, Agent>) -> Vec<Place> {
    session.roles.iter().map(|role| place(role.agent.as_ref(), agents)).collect()
}

fn place(agent: Option<&AgentId>, agents: &SharedMap<AgentId, Agent>) -> Place {
    let known = agent.and_then(|agent| agents.get(agent));
    known.map_or_default(|known| Place { agent: known.id.clone(), address: known.address.clone() })
}

fn restore(
    session: &Session,
    open: &Restoring,
    image: &Image,
    agents: &SharedMap<AgentId, Agent>,
    receiver: &AgentId,
) -> Restore {
    let is_here = |id: RoleId| session.role(id).is_some_and(|role| role.agent.as_ref() == Some(receiver));
    let role_order = |(id, role): (RoleId, &Role)| RoleOrder {
        incarnation: role.incarnation,
        restart: restart(session, (id, role), open, image, agents, is_here(id)),
        floors: role.progress.floors.clone(),
        confirm_release: role.placement.pending_releases.contains_key(receiver),
        lost: role.progress.lost.sent.iter().filter(|(peer, _)| is_here(*peer)).collect(),
    };
    Restore {
        recovery: open.opening.number,
        secret: session.secret,
        image: image.clone(),
        spec: session.spec.clone(),
        roles: session.numbered_roles().map(role_order).collect(),
        paused: session.paused.is_some(),
    }
}

fn restart(
    session: &Session,
    (id, role): (RoleId, &Role),
    open: &Restoring,
    image: &Image,
    agents: &SharedMap<AgentId, Agent>,
    is_here: bool,
) -> Option<RestartOrder> {
    let line = open.decision.line.roles.get(id.index()).filter(|line| line.restarted)?;
    let checkpoint = role.progress.checkpoints.get(&line.base).filter(|_| is_here);
    // For a role on another agent, only its position matters; or, if messages are resent, its message counts at the
    // start.
    let history = if is_here {
        role.progress.recorded.clone()
    } else {
        let again = session.spec.retention == Retention::Durable;
        let begins =
            image.machine(id).filter(|_| again).and_then(|machine| role.progress.recorded.at(machine, line.base).ok());
        let far = || Base { position: role.progress.recorded.position(), ..Base::default() };
        History { base: begins.unwrap_or_else(far), ..History::default() }
    };
    Some(RestartOrder {
        history,
        base: line.base,
        checkpoint: checkpoint.map(|data| SavedState::clone(data)),
        sent: line.sent.clone(),
        received: line.received.clone(),
        delay_ms: role.restarts.delay_ms,
        gently: open.opening.failed.iter().any(|it| it.role == id && it.cause == FailureCause::Restarted),
        former: place(role.placement.former.as_ref(), agents),
        arrival_incarnation: role.placement.arrival_incarnation,
        version: role.versions.recorded,
        outputs: role.outputs.for_restart(line.base),
        saved: role
            .progress
            .checkpoints
            .keys()
            .copied()
            .filter(|&at| role.progress.stable() < at && at <= line.base)
            .collect(),
    })
}
