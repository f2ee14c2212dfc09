//! Converts agents to the gRPC messages that clients see.

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::leases::Duty;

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
