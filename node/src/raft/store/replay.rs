//! Rebuilds a stopped node's state from its snapshot and log, without running Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_state::entry::Entry;
use rekindle_state::history::record_key;
use rekindle_statemachine::StateMachine;

use super::level_check::SupportedLevel;
use super::{log_store, snapshots};
use crate::raft::types::{Membership, endpoints};
use crate::state::history_buffer::{HistoryBuffer, TABLE, on_disk};
use crate::storage::{Disk, Op, corrupt};

pub(crate) struct Replayed {
    pub(crate) state: StateMachine,
    /// Index of the last entry.
    pub(crate) index: u64,
    /// Index of the last entry that the node knew to be committed.
    pub(crate) committed: u64,
    pub(crate) members: BTreeMap<NodeId, String>,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The history writes of the entries after the snapshot.
    pub(crate) history: Vec<Op>,
}

/// Applies an entry without a running node. `history` has the writes that the disk lacks, and gets the entry's.
pub(crate) fn apply_offline(
    disk: &dyn Disk,
    (state, history): (&mut StateMachine, &HistoryBuffer),
    index: u64,
    entry: &Entry,
) -> io::Result<()> {
    let mut records = Vec::new();
    for id in state.records_for(&entry.command) {
        let stored = history
            .get_or(&record_key(&id), || disk.get(TABLE, &on_disk(&record_key(&id))).map(|it| it.map(Bytes::from)))?;
        let damaged = || corrupt(format!("the record of offloaded session {} is damaged", id.session));
        records.push(stored.and_then(|stored| id.open(&stored)).ok_or_else(damaged)?);
    }
    history.push_effects(index, state.apply_with(index, entry, records).effects);
    Ok(())
}

/// Applies the whole log. An entry that this node did not know to be committed may still have been acknowledged to a
/// client.
pub(crate) fn replay(disk: &dyn Disk) -> io::Result<Replayed> {
    let supported = SupportedLevel(Level::HIGHEST);
    let (mut state, mut membership, in_snapshot) = match snapshots::load(disk)? {
        Some((meta, data)) => (supported.state(&data).map_err(corrupt)?, meta.last_membership, meta.last_log_id),
        None => (StateMachine::default(), Membership::default(), None),
    };
    state.note_nodes(endpoints(&membership).into_keys());
    let (history, mut next) = (HistoryBuffer::default(), in_snapshot.map_or(0, |last| last.index + 1));
    log_store::for_each(disk, next, |entry| {
        if entry.log_id.index != next {
            return Err(corrupt(format!("the log has no entry {next}")));
        }
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => {
                let entry = supported.entry(&command.bytes).map_err(corrupt)?;
                apply_offline(disk, (&mut state, &history), next, &entry)?;
            }
            EntryPayload::Membership(members) => {
                membership = Membership::new(Some(entry.log_id), members);
                state.note_nodes(endpoints(&membership).into_keys());
            }
        }
        next += 1;
        Ok(())
    })?;
    Ok(Replayed {
        state,
        index: next.checked_sub(1).ok_or_else(|| corrupt("the log is empty"))?,
        committed: log_store::committed(disk)?.max(in_snapshot).map_or(0, |last| last.index),
        members: endpoints(&membership),
        voters: membership.voter_ids().map(NodeId).collect(),
        history: history.pending().ops(),
    })
}
