//! Defines the content of a snapshot of formats 1 to 4, in the types of this release.

use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::clients::Clients;
use rekindle_model::cluster::leases::Duty;
use rekindle_model::ids::{AgentId, EntryTime};
use rekindle_model::shared::SharedMap;

use crate::deployments::Deployments;

/// A field that a format lacks has its default value.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub time: EntryTime,
    pub deployments: Deployments,
    pub agents: SharedMap<AgentId, Agent>,
    pub clients: Clients,
    pub duties: SharedMap<AgentId, Duty>,
    pub lease_ttl_ms: Option<u64>,
}
