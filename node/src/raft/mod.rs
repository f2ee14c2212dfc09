//! Consensus: the only module that uses the Raft library, openraft.
//!
//! * [`consensus`]: the handle that the rest of the node uses to propose, read and watch leadership; it builds on
//!   [`submission`] and [`reads`].
//! * [`log_store`], [`state_store`], [`snapshots`]: openraft's storage on the [`Disk`](crate::storage::Disk).
//! * [`history`]: the records of finished sessions.
//! * [`compaction`]: when the log is compacted into a snapshot.
//! * [`restore`]: the initial storage of a restored cluster; [`replay`]: the state of a stopped node.
//! * [`network`], [`service`]: the gRPC client and server for openraft; [`directory`]: the other nodes' endpoints.
//! * [`membership`]: membership changes; [`unknown_peers`]: nodes that the local log does not list yet.
//! * [`reachability`]: which nodes respond, and backoff for those that do not.
//! * [`settings`]: every option of openraft, with its reason.
//! * [`heartbeat`], [`election_timer`]: when the leader sends heartbeats, and when followers campaign.
//! * [`validation`], [`snapshot_receiver`]: checking other nodes' messages, and receiving their snapshots;
//!   [`level_check`]: whether this node supports their feature level.
//! * [`types`], [`runtime`]: openraft's parameters; [`inspection`]: Raft's state for the simulation.

mod compaction;
pub(crate) mod consensus;
mod directory;
mod disk_watchdog;
mod election_timer;
mod group_commit;
mod heartbeat;
pub(crate) mod history;
pub(crate) mod inspection;
mod level_check;
mod log_store;
pub(crate) mod membership;
mod network;
mod quorum_acks;
mod reachability;
mod reads;
pub(crate) mod replay;
pub(crate) mod restore;
pub(crate) mod runtime;
mod service;
mod settings;
mod snapshot_receiver;
mod snapshots;
mod stale_stream;
mod state_store;
pub(crate) mod submission;
mod types;
mod unknown_peers;
mod validation;

#[cfg(test)]
mod tests;

use rekindle_proto::payload::Format;
use tonic::metadata::errors::InvalidMetadataValue;
use tonic::metadata::{Ascii, MetadataValue};

/// The format of requests and responses between nodes.
const MESSAGE: Format = Format::wire("message of a node", 1);
/// The format of a snapshot's header: the sender's vote and the snapshot's metadata.
const SNAPSHOT_HEADER: Format = Format::wire("snapshot's header", 2);
/// A log filter directive that suppresses openraft's warning for every failed call. This crate logs an unreachable node
/// itself, once.
pub const LIBRARY_LOG: &str = "openraft=error";
/// Metadata key of every call between nodes: the node that the call is for.
const TARGET_NODE_HEADER: &str = "rekindle-node";
/// The maximum size of a message between nodes: an append with its entries, or a snapshot chunk.
const MESSAGE_LIMIT: usize = 32 << 20;

/// The maximum size of an encoded entry, well above the state machine's limit for a command.
const ENTRY_LIMIT: usize = 8 << 20;
/// The highest accepted term. Real elections never reach it, and no election could follow `u64::MAX`.
const TERM_LIMIT: u64 = 1 << 62;
/// The highest accepted log index, which no real log reaches.
const INDEX_LIMIT: u64 = 1 << 62;

/// Names a node in calls between nodes.
fn target_name(cluster: &str, id: u64) -> Result<MetadataValue<Ascii>, InvalidMetadataValue> {
    MetadataValue::try_from(format!("{cluster}/{id}"))
}
