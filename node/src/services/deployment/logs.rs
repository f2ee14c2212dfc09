//! `ListLogs` and `ReadLogs`: worker logs, fetched from the agents that store them.
//!
//! This node stores none of them. It relays requests and responses, one chunk at a time.

use std::collections::BTreeSet;

use futures::future::join_all;
use rekindle_proto::convert::view;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::ids::{AgentId, Generation, SessionId};

use super::sessions::view_with;
use crate::services::cluster::ClusterService;

/// The most processes that one request may name.
const MAX_PROCESSES_PER_REQUEST: usize = 256;

/// Lists the processes that have logs, by agent.
pub(crate) async fn list(
    service: &ClusterService,
    request: v1::ListLogsRequest,
) -> Result<v1::ListLogsReply, RequestError> {
    // Only the leader has agents attached, and the client may have come to any node.
    service.consensus.read_barrier().await?;
    let v1::ListLogsRequest { session, generation, everywhere } = request;
    let mut reply = known(service, &session, Generation(generation))?;
    let hosts: BTreeSet<AgentId> =
        reply.roles.iter().filter(|role| !role.agent.is_empty()).map(|role| AgentId(role.agent.clone())).collect();
    let mut asked = hosts.clone();
    if everywhere {
        asked.extend(service.hub.agents());
    }
    let generation = reply.generation;
    let ask = async |agent| {
        let asked = v1::AskLogs { session: session.clone(), generation, ..Default::default() };
        ask(service, agent, asked).await
    };
    let answers = join_all(asked.into_iter().map(ask)).await;
    // Omit agents that neither host a role nor reported any logs.
    let counts = |logs: &v1::AgentLogs| !logs.processes.is_empty() || hosts.contains(&AgentId(logs.agent.clone()));
    reply.agents = answers.into_iter().filter(counts).collect();
    Ok(reply)
}

/// Reads one chunk of the requested logs from an agent.
pub(crate) async fn read(
    service: &ClusterService,
    request: v1::ReadLogsRequest,
) -> Result<v1::AgentLogs, RequestError> {
    service.consensus.leading()?;
    let v1::ReadLogsRequest { session, generation, agent, from } = request;
    if from.is_empty() || from.len() > MAX_PROCESSES_PER_REQUEST {
        return Err(RequestError::invalid(format!("a request may name 1 to {MAX_PROCESSES_PER_REQUEST} processes")));
    }
    let asked = v1::AskLogs { number: 0, session, generation, from };
    Ok(ask(service, AgentId(agent), asked).await)
}

async fn ask(service: &ClusterService, agent: AgentId, asked: v1::AskLogs) -> v1::AgentLogs {
    let processes = service.hub.read_logs(&agent, asked).await;
    v1::AgentLogs { agent: agent.0, silent: processes.is_none(), processes: processes.unwrap_or_default() }
}

/// The session's roles and their agents, from the replicated state.
fn known(service: &ClusterService, id: &str, generation: Generation) -> Result<v1::ListLogsReply, RequestError> {
    let id = SessionId(id.to_owned());
    let state = view_with(service, &id.0)?;
    let (session, image) = state.session_with_protocol(&id)?;
    if generation != Generation::UNNAMED && generation != session.generation {
        return Err(Rejection::UnknownSession(id).into());
    }
    let role = |(number, role): (_, &rekindle_statemachine::session::Role)| v1::LoggedRole {
        name: image.role_name(number).to_owned(),
        agent: role.agent.as_ref().map(|agent| agent.0.clone()).unwrap_or_default(),
        incarnation: role.incarnation.0,
    };
    Ok(v1::ListLogsReply {
        generation: session.generation.0,
        phase: view::summary(&state, session, image).phase,
        roles: session.numbered_roles().map(role).collect(),
        agents: Vec::new(),
    })
}
