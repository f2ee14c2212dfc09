//! Defines the messages with which an agent asks the leader whether a worker may attach, and the answers. None of this is replicated.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::access::TokenDigest;
use crate::ids::TokenName;
use crate::revision::attached::Service;

/// Identifies a worker's connection within one lease of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(pub u64);

/// The credential with which a worker has connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bearer {
    /// The agent has checked the cluster secret, or the cluster has none.
    Trusted,
    Token(TokenName, TokenDigest),
}

/// What a worker has declared about itself. The leader verifies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerClaim {
    pub bearer: Bearer,
    pub app: String,
    pub version: String,
    /// Empty for the whole app.
    pub roles: BTreeSet<String>,
    /// From the reply to `RegisterWorker`.
    pub registration: String,
    /// The same on all connections of a process.
    pub name: String,
    /// It is draining, or is disconnected and still holds its lease. It gets no sessions.
    pub is_leaving: bool,
    /// It has connected over TLS without a client certificate, which only a worker token may.
    pub is_uncertified: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerGrant {
    pub service: Service,
    /// 0 in an embedded cluster, where a closed socket proves that the worker has ended.
    pub lease_ms: u64,
}

/// Why a worker may not attach, or stay attached. Each has a message for the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerRefusal {
    Unauthenticated(String),
    Forbidden(String),
    /// It has to call `RegisterWorker` again.
    Unregistered(String),
}
