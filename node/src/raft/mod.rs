//! Consensus: the only module that uses the Raft library, openraft.
//!
//! * [`consensus`]: starts Raft; the handle that the rest of the node uses to propose, read and watch leadership.
//! * [`store`]: the log, the state and its snapshots.
//! * [`network`], [`service`]: the gRPC client and server for openraft; [`peers`]: what both know about other nodes.
//! * [`heartbeat`], [`election_timer`]: when the leader sends heartbeats, and when followers campaign.
//! * [`types`], [`log_command`], [`runtime`]: openraft's parameters; [`encoding`]: the bytes of its values.

mod append_window;
pub(crate) mod consensus;
mod disk_watchdog;
mod election_timer;
mod encoding;
mod heartbeat;
mod lag;
mod log_command;
mod network;
mod peers;
mod records;
pub(crate) mod runtime;
mod service;
pub(crate) mod store;
mod types;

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
