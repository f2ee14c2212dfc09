//! Agents and their leases.
//!
//! A lease begins with [`Command::RegisterAgent`](crate::command::Command::RegisterAgent) and ends with
//! [`Command::ExpireAgent`](crate::command::Command::ExpireAgent) or with another instance of the same agent. The
//! leader times it in memory. An agent whose lease has ended has stopped its workers and dropped its sessions, so every
//! role that it ran has failed. If it ran more sessions than one entry can process, it stays in the state without a
//! lease, and no new instance gets one, until [`Command::CatchUp`](crate::command::Command::CatchUp) has processed the
//! rest.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::access::TokenDigest;
use crate::command::Rejection;
use crate::ids::{AgentId, AgentInstance, EntryTime, Generation, Incarnation, RecoveryNumber, SessionId, StoreId};
use crate::reasons::InvalidReason;
use crate::traits::{AgentProfile, NAMESPACE_PREFIX};
use crate::{labels, limits};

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

/// The token digest that authenticates an agent instance when it reattaches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgentCredential {
    pub(crate) instance: AgentInstance,
    pub(crate) token: TokenDigest,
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
    pub(crate) fn holds_lease(&self) -> bool {
        self.instance != AgentInstance::NONE
    }
}

/// The progress of each role that is stored on an agent's disk.
pub type DiskProgress = BTreeMap<(SessionId, Generation, RoleId), RoleProgress>;

/// A role's progress. Further progress compares as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoleProgress {
    /// The role's last incarnation.
    pub incarnation: Incarnation,
    /// The number of events that it had completed.
    pub position: u64,
}

/// A response that an open recovery awaits from an agent. The leader expires the agent if it takes too long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwaitedAck {
    /// The agent that must respond.
    pub agent: AgentId,
    pub instance: AgentInstance,
    pub session: SessionId,
    pub generation: Generation,
    pub recovery: RecoveryNumber,
    /// The revision of the directive that asks for it.
    pub revision: u64,
    /// The roles that it concerns.
    pub roles: Vec<RoleId>,
    pub what: AckKind,
    /// Entry time at which it was first asked for.
    pub since: EntryTime,
    /// How long the session waits for an agent that is silent, in milliseconds.
    pub lost_after_ms: u64,
}

/// The kind of response that a recovery awaits from an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AckKind {
    /// The positions of frozen roles.
    Positions,
    /// Confirmation that a restore directive was carried out.
    Acknowledgements,
    /// Confirmation that the agent has no process left of a role that has moved away.
    Release,
}

/// Whether an agent's name, address and labels are well-formed.
pub fn check_agent(agent: &AgentId, address: &str, traits: &AgentProfile) -> Result<(), Rejection> {
    check_name(agent)?;
    check_traits(traits)?;
    check_address(address)
}

pub(crate) fn check_name(agent: &AgentId) -> Result<(), Rejection> {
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
