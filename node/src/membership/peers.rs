//! `--peers` of a node that has a log.
//!
//! Nodes come and go while a cluster runs, so the list that its first nodes were started with is soon not that of the
//! log. The same command starts them again all the same: the list is kept beside the identity of the cluster. Another list
//! would be ignored, and is refused instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use rekindle_proto::payload::Format;
use rekindle_statemachine::ids::NodeId;

use crate::config::NodeConfig;
use crate::error::StartError;
use crate::membership::bootstrap::list;
use crate::raft::consensus::Consensus;
use crate::storage::writer::Writer;
use crate::storage::{Disk, Op, Table};

const STARTED_WITH_KEY: &[u8] = b"started with";
/// Of the peers that a node was started with.
pub(crate) const STARTED_WITH_FORMAT: Format = Format::disk("list of peers", 1);

pub(crate) type Peers = BTreeMap<NodeId, String>;

/// Keeps what this node was started with.
pub(crate) fn keep(peers: &Peers) -> Op {
    let value = STARTED_WITH_FORMAT.encode(peers).into();
    Op::Put { table: Table::Meta, key: Bytes::from_static(STARTED_WITH_KEY), value }
}

/// Refuses peers that are neither those of the log nor those that it was started with before.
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
    if members != config.peers {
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
