//! Consensus: the only place that knows which library does it.
//!
//! * [`consensus`]: the handle that the rest of the node holds: propose, confirm, watch who leads; behind it
//!   [`submission`] and [`reads`].
//! * [`log_store`], [`state_store`], [`snapshots`]: openraft's storage on the [`Disk`](crate::storage::Disk).
//! * [`compaction`]: when a snapshot takes the place of the log.
//! * [`restore`]: what they hold in a cluster that begins with a saved state; [`replay`]: the state of a stopped node.
//! * [`network`], [`service`]: openraft's network on gRPC, the two ends of it; [`directory`]: where the other nodes are.
//! * [`membership`]: who the nodes are, and how that is changed; [`unknown_peers`]: those that the log here does not name yet.
//! * [`reachability`]: which nodes answer, and when one that does not is tried again;
//! * [`settings`]: every option of openraft, with its reason;
//! * [`heartbeat`], [`election_timer`]: how often the leader is heard from, and when it is doubted.
//! * [`validation`], [`snapshot_receiver`]: what of another node's messages is believed, and how a snapshot of it is received; [`level_check`]:
//!   whether this node speaks its feature level.
//! * [`types`], [`runtime`]: openraft's parameters; [`inspection`]: what a simulation sees.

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

/// Of requests and answers between nodes.
const MESSAGE: Format = Format::wire("message of a node", 1);
/// Of what comes before the first chunk of a snapshot: the sender's vote, and what the snapshot holds.
const SNAPSHOT_HEADER: Format = Format::wire("snapshot's header", 2);
/// What the consensus' library writes is left out of the log below this level: it warns of each call that fails. What
/// there is to say of a node that does not answer, this crate itself says, once. A directive of a log filter.
pub const LIBRARY_LOG: &str = "openraft=error";
/// Metadata key of every call between nodes: the node that the call is for.
const TARGET_NODE_HEADER: &str = "rekindle-node";
/// Of one message between nodes: an append with its entries, or a chunk of a snapshot.
const MESSAGE_LIMIT: usize = 32 << 20;

/// Of one entry in its encoding. What the state machine allows in one command is well below.
const ENTRY_LIMIT: usize = 8 << 20;
/// No election leads to a later term, and none could follow the last that a number holds.
const TERM_LIMIT: u64 = 1 << 62;
/// No log gets that long.
const INDEX_LIMIT: u64 = 1 << 62;

/// Names a node in calls between nodes.
fn target_name(cluster: &str, id: u64) -> Result<MetadataValue<Ascii>, InvalidMetadataValue> {
    MetadataValue::try_from(format!("{cluster}/{id}"))
}
