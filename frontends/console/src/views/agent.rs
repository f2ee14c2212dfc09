//! Defines the JSON form of one agent in a list of the cluster's agents.

use rekindle_model::cluster::leases::Duty;
use rekindle_proto::convert::closed::{EnumError, WireEnum};
use rekindle_proto::v1;
use serde::Serialize;

/// An agent in a list.
#[derive(Serialize)]
pub struct Row {
    pub agent: String,
    pub address: String,
    /// Whether its lease is still valid.
    pub live: bool,
    /// Those of the sessions that it runs now.
    pub roles: u32,
    /// The attached ones.
    pub workers: u32,
    pub duty: &'static str,
    pub labels: Vec<String>,
    /// The maximum number of its roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// Of its encryption key, or `none`. Absent if it is unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key_fingerprint: String,
}

impl TryFrom<v1::Agent> for Row {
    type Error = EnumError;

    fn try_from(agent: v1::Agent) -> Result<Self, EnumError> {
        let duty = Duty::from_wire(agent.duty)?.word();
        let v1::Agent { id, address, live, roles, workers, labels, capacity, key_fingerprint, .. } = agent;
        let capacity = Some(capacity).filter(|capacity| *capacity > 0);
        Ok(Row { agent: id, address, live, roles, workers, duty, labels, capacity, key_fingerprint })
    }
}
