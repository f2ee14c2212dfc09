//! Defines the record of a registered agent, and validates its name, address and labels.

use serde::{Deserialize, Serialize};

use crate::cluster::traits::{AgentProfile, NAMESPACE_PREFIX};
use crate::cluster::{labels, limits};
use crate::ids::{AgentId, AgentInstance, EntryTime, StoreId};
use crate::reply::Rejection;
use crate::reply::reasons::InvalidReason;

/// An agent that holds a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agent {
    /// Its name.
    pub id: AgentId,
    /// Identifies this run of the agent process.
    pub instance: AgentInstance,
    /// Where other agents reach it, `host:port`.
    pub address: String,
    /// When it registered.
    pub registered: EntryTime,
    /// Identifies its on-disk store.
    pub store: StoreId,
    /// Its labels and capacity, for placement.
    pub traits: AgentProfile,
}

fn check_traits(traits: &AgentProfile) -> Result<(), Rejection> {
    if traits.labels.len() > limits::LABELS {
        return Err(Rejection::limit("labels of an agent", limits::LABELS));
    }
    traits
        .labels
        .iter()
        .try_for_each(|label| label.strip_prefix(NAMESPACE_PREFIX).map_or_else(|| check_label(label), check_namespace))
}

fn check_namespace(namespace: &str) -> Result<(), Rejection> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if namespace.is_empty() || namespace.len() >= limits::SESSION_BYTES || !namespace.bytes().all(fits) {
        return Err(Rejection::Invalid(InvalidReason::Namespace));
    }
    Ok(())
}

/// Whether a label is well-formed: a name, or a name and a value.
pub fn check_label(label: &str) -> Result<(), Rejection> {
    labels::check(label).map_err(Rejection::invalid)
}

impl Agent {
    /// Whether it holds a lease. After the lease ends, the agent is kept until all its sessions have been updated.
    pub fn holds_lease(&self) -> bool {
        self.instance != AgentInstance::NONE
    }
}

/// Whether an agent's name, address and labels are well-formed.
pub fn check_agent(agent: &AgentId, address: &str, traits: &AgentProfile) -> Result<(), Rejection> {
    check_name(agent)?;
    check_traits(traits)?;
    check_address(address)
}

pub fn check_name(agent: &AgentId) -> Result<(), Rejection> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if agent.0.is_empty() || agent.0.len() > limits::AGENT_BYTES || !agent.0.bytes().all(fits) {
        let limit = limits::AGENT_BYTES;
        return Err(Rejection::invalid(format!("an agent's name is 1 to {limit} letters, digits, `.`, `_` or `-`")));
    }
    Ok(())
}

fn check_address(address: &str) -> Result<(), Rejection> {
    let fits = address.len() <= limits::ADDRESS_BYTES
        && address.bytes().all(|byte| byte.is_ascii_graphic())
        && address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
    if fits { Ok(()) } else { Err(Rejection::invalid("an agent's address is `host:port`")) }
}
