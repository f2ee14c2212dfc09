//! Converts agents, and the deployment-file sessions that releases up to 0.8.0 stored, to the gRPC messages that clients see.

use rekindle_statemachine::agents::Agent;
use rekindle_statemachine::command::{Duty, Outcome};
use rekindle_statemachine::session::{Phase, Session};

use super::closed::WireEnum;
use crate::v1;

/// An agent in a list.
pub fn agent(agent: &Agent, roles: u64, live: bool, duty: Duty) -> v1::Agent {
    v1::Agent {
        id: agent.id.0.clone(),
        address: agent.address.clone(),
        live,
        duty: duty.to_wire(),
        roles: u32::try_from(roles).unwrap_or(u32::MAX),
        workers: 0,
        labels: agent.traits.labels.iter().cloned().collect(),
        capacity: agent.traits.capacity.unwrap_or(0),
        blobs: String::new(),
        key_fingerprint: String::new(),
    }
}

/// A deployment session that a release up to 0.8.0 stored. An unfinished one waits for its import.
pub fn summary(session: &Session) -> v1::SessionSummary {
    let phase = match &session.phase {
        Phase::Ended { outcome: Outcome::Completed, .. } => v1::SessionPhase::Completed,
        Phase::Ended { outcome: Outcome::Failed, .. } => v1::SessionPhase::Failed,
        Phase::Ended { outcome: Outcome::Cancelled, .. } => v1::SessionPhase::Cancelled,
        Phase::Gathering(_) | Phase::Restoring(_) | Phase::Running => v1::SessionPhase::Paused,
    };
    v1::SessionSummary { session: session.id.0.clone(), phase: phase.into(), generation: session.generation.0 }
}
