//! Builds the replies to `GetStatus` and `GetAgent`: the status of the cluster, and one agent with the roles that it runs.

use rekindle_model::cluster::access::Access;
use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::leases::{Duty, Host};
use rekindle_model::ids::{AgentId, Generation, NodeId, SessionId};
use rekindle_model::reply::Rejection;
use rekindle_model::session::SessionHead;
use rekindle_model::session::placement::Stage;
use rekindle_proto::convert::closed::{NodeRole, WireEnum};
use rekindle_proto::convert::view;
use rekindle_proto::v1;
use rekindle_state::State;
use rekindle_statemachine::StateMachine;
use tokio::time::Instant;

use super::ClusterService;
use crate::leader::handle::ClusterHandle;
use crate::membership::members::UNREACHABLE_AFTER;
use crate::raft::consensus::{Leadership, Member, Progress};
use crate::runtime::clock::millis;

/// A member's role, as this node sees it.
fn role(member: &Member, own: NodeId, leader: Option<NodeId>) -> NodeRole {
    let unheard = member.heard.is_some_and(|heard| heard > UNREACHABLE_AFTER);
    match leader {
        Some(leader) if leader == member.id => NodeRole::Leader,
        _ if !member.voter => NodeRole::Learner,
        Some(_) if unheard && member.id != own => NodeRole::Unreachable,
        Some(_) => NodeRole::Follower,
        None if member.id == own => NodeRole::Candidate,
        None => NodeRole::Unknown,
    }
}

/// The cluster's status, as visible to a caller with `access`.
pub(crate) fn status(service: &ClusterService, access: Access, digest: bool) -> v1::Status {
    let ClusterService { handle: ClusterHandle { cluster, consensus, replica, .. }, started, .. } = service;
    let Progress { term, leader, last_log, snapshot, members, .. } = consensus.progress();
    let leadership = consensus.leadership().borrow().clone();
    let own = consensus.id();
    let leads = matches!(leadership, Leadership::Leading { .. });
    let leader = if leads { Some(own) } else { leader.filter(|leader| *leader != own) };
    let own_role = match leader {
        Some(leader) if leader == own => NodeRole::Leader,
        Some(_) => NodeRole::Follower,
        None if members.is_empty() => NodeRole::Empty,
        None => NodeRole::Candidate,
    };
    let node = |member: &Member| v1::Node {
        id: member.id.0,
        endpoint: member.endpoint.clone(),
        role: role(member, own, leader).to_wire(),
        matched_index: member.matched,
        heard_ms_ago: member.heard.filter(|_| member.id != own).map(millis),
    };
    let (applied_index, machine) = replica.with_machine(|machine, applied| (applied, machine.state().clone()));
    let now = Instant::now();
    let agents = machine.agents().map(|agent| known(service, &machine, agent, now)).collect();
    let digest = if digest { hex::encode(machine.digest()) } else { String::new() };
    v1::Status {
        node_id: own.0,
        leader_id: leader.map_or(0, |leader| leader.0),
        term,
        last_log_index: last_log,
        applied_index,
        snapshot_index: snapshot,
        nodes: members.iter().map(node).collect(),
        agents,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        digest,
        cluster: cluster.clone(),
        role: own_role.to_wire(),
        up_ms: millis(started.elapsed()),
        verdict: service.observer.verdict(&access),
        right: access.permission.to_wire(),
        sessions: access.sessions,
        level: service.levels.in_force().0,
        highest_level: service.levels.highest().0,
        level_waits_for: if leads { service.levels.waits_for() } else { Vec::new() },
        key_fingerprint: rekindle_net::encryption::fingerprint(),
        not_ready: consensus.ready().err().unwrap_or_default(),
    }
}

/// An agent and the roles that it runs, limited to the sessions that `shown` accepts.
pub(crate) fn agent(
    service: &ClusterService,
    id: &AgentId,
    shown: impl Fn(&SessionId) -> bool,
) -> Result<v1::AgentDetails, Rejection> {
    let state = service.handle.replica.view();
    let agent = state.agents().find(|agent| agent.id == *id).ok_or_else(|| Rejection::UnknownAgent(id.clone()))?;
    let is_draining = state.duty(id) == Duty::Draining;
    let roles = app_roles(service, &state, agent).filter(|(session, _)| shown(&session.id)).map(|(session, role)| {
        let waiting = if is_draining { drain_obstacle(service, session, id) } else { String::new() };
        v1::AgentRole { session: session.id.0.clone(), role: role.to_owned(), waiting }
    });
    Ok(v1::AgentDetails { agent: Some(known(service, &state, agent, Instant::now())), roles: roles.collect() })
}

/// What an app session waits for before it leaves a draining agent.
fn drain_obstacle(service: &ClusterService, session: &SessionHead, agent: &AgentId) -> String {
    let delegation = session.placement.delegations().iter().find(|it| it.share.host.agent == *agent);
    let home = session.host().filter(|home| home.agent != *agent);
    let acting = session.host().filter(|home| !service.handle.replica.notifications().is_connected(home));
    match (acting, home, delegation.map(|it| it.stage)) {
        (Some(host), ..) => format!("agent `{}` to connect to the leader", host.agent),
        (_, _, Some(Stage::Closing | Stage::Ended)) => "its workers to exit".to_owned(),
        (_, Some(home), _) => {
            format!("agent `{}`, which runs the session, to stop it after its running steps", home.agent)
        }
        _ => "its running steps to end, and its checkpoints".to_owned(),
    }
}

/// The roles of app sessions that an agent runs.
fn app_roles<'a>(
    service: &ClusterService,
    machine: &'a State,
    agent: &'a Agent,
) -> impl Iterator<Item = (&'a SessionHead, &'a str)> + use<'a> {
    let (host, apps) = (Host { agent: agent.id.clone(), instance: agent.instance }, machine.apps());
    let involved = |machine: &StateMachine, _| machine.index().involving(&host).collect::<Vec<Generation>>();
    let sessions =
        service.handle.replica.with_machine(involved).into_iter().filter_map(|session| apps.session(session));
    sessions.flat_map(|session| session.roles_on(apps.spec_of(session), &agent.id).map(move |role| (session, role)))
}

fn known(service: &ClusterService, state: &State, agent: &Agent, now: Instant) -> v1::Agent {
    // Only the leader tracks lease renewals.
    let holder = (agent.id.clone(), agent.instance);
    let live = !service.handle.leases.is_over(&holder, now);
    let roles = app_roles(service, state, agent).count() as u64;
    let (blobs, key_fingerprint) =
        (service.handle.leases.blobs(&holder), service.handle.leases.key(&holder).fingerprint);
    let attached = service.handle.replica.notifications().workers();
    let workers = attached.iter().filter(|(host, worker)| host.agent == agent.id && !worker.is_leaving).count();
    let workers = u32::try_from(workers).unwrap_or(u32::MAX);
    v1::Agent { workers, blobs, key_fingerprint, ..view::agent(agent, roles, live, state.duty(&agent.id)) }
}
