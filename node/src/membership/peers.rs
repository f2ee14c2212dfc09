//! Validates `--peers` on a node that has a log.
//!
//! Membership changes while a cluster runs, so the initial list soon differs from the members in the log. The original
//! command must still restart the node, so that list is stored beside the cluster's identity. Any other list is
//! rejected rather than silently ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use rekindle_model::ids::NodeId;
use rekindle_proto::payload::Format;

use crate::config::NodeConfig;
use crate::error::StartError;
use crate::membership::bootstrap::list;
use crate::raft::consensus::Consensus;
use crate::storage::writer::Writer;
use crate::storage::{Disk, Op, Table};

const STARTED_WITH_KEY: &[u8] = b"started with";
/// The stored format of the peers that a node was started with.
pub(crate) const STARTED_WITH_FORMAT: Format = Format::disk("list of peers", 1);

pub(crate) type Peers = BTreeMap<NodeId, String>;

/// The write that stores the peers that this node was started with.
pub(crate) fn keep(peers: &Peers) -> Op {
    let value = STARTED_WITH_FORMAT.encode(peers).into();
    Op::Put { table: Table::Meta, key: Bytes::from_static(STARTED_WITH_KEY), value }
}

/// Rejects peers that match neither the log's members nor the list that the node was started with before.
pub(crate) async fn check(
    config: &NodeConfig,
    consensus: &Consensus,
    disk: &dyn Disk,
    writer: &Writer,
) -> Result<(), StartError> {
    if !config.join.is_empty() {
        return Ok(());
    }
    let failed = |reason: String| StartError::Recovery { id: config.id, reason };
    let members = consensus.members().await.map_err(|error| failed(error.to_string()))?;
    let before = recall(disk).map_err(|error| failed(error.to_string()))?;
    if members.is_empty() || before.as_ref() == Some(&config.peers) {
        return Ok(());
    }
    // The only node of a copied project has a new address, which it then announces to itself.
    let may_move = config.embedded_workers && members.len() == 1 && members.keys().eq(config.peers.keys());
    if members != config.peers && !may_move {
        let (differences, known) = (differences(&members, &config.peers), list(&members));
        return Err(StartError::PeersChanged { id: config.id, differences, known });
    }
    writer.commit(vec![keep(&config.peers)]).await.map_err(|error| failed(error.to_string()))
}

fn recall(disk: &dyn Disk) -> io::Result<Option<Peers>> {
    let Some(bytes) = disk.get(Table::Meta, STARTED_WITH_KEY)? else { return Ok(None) };
    STARTED_WITH_FORMAT.decode(&bytes).map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn differences(members: &Peers, peers: &Peers) -> Vec<String> {
    let ids: BTreeSet<NodeId> = members.keys().chain(peers.keys()).copied().collect();
    let difference = |id| match (members.get(&id), peers.get(&id)) {
        (Some(known), Some(given)) if known != given => Some(format!("node {id} is at {known}, not at {given}")),
        (Some(_), None) => Some(format!("node {id} is missing")),
        (None, Some(_)) => Some(format!("there is no node {id}")),
        (Some(_), Some(_)) | (None, None) => None,
    };
    ids.into_iter().filter_map(difference).collect()
}
