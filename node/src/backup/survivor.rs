//! Rebuilds a cluster from the data directory of one surviving node, after the others are lost.
//!
//! The new cluster has its own identity, like one that is restored from a file. Returning nodes cannot vote in it, and agents, which may
//! know of entries that the survivor lacks, cannot attach to it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{BackupError, Header, Restoration, Restored, contents};
use crate::error::StartError;
use crate::membership::participation;
use crate::raft::store::replay::replay;
use crate::state::history_buffer::{PREFIX, RECORD_LIST, TABLE, on_disk};
use crate::storage::free_space::Limits;
use crate::storage::{Disk, copy, data_dir};

/// A stopped node. Its directory stays locked, so it cannot start meanwhile.
pub struct Survivor {
    /// The node's id.
    pub node: u64,
    /// The endpoints of the old cluster's voters, by node id.
    pub voters: BTreeMap<u64, String>,
    /// The agents that held a lease.
    pub agents: Vec<String>,
    /// Entries at the end of its log that it did not know to be committed.
    pub unconfirmed_entries: u64,
    restoration: Restoration,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl Survivor {
    /// Replays the log in `directory`, and checks that `into` is unused.
    pub fn open(directory: &Path, into: &Path) -> Result<Self, BackupError> {
        let unusable = |reason: String| BackupError::File { path: directory.to_owned(), reason };
        let unreadable = |error: io::Error| unusable(error.to_string());
        let (cluster, node) =
            data_dir::known(directory)?.ok_or_else(|| unusable("it is not the data directory of a node".to_owned()))?;
        let limits = Limits::of(rekindle_files::volume(directory).map_err(unreadable)?.total, None);
        let disk = data_dir::open(directory, &cluster, node, limits)?;
        let replayed = replay(disk.as_ref()).map_err(unreadable)?;
        let identity = participation::stored(disk.as_ref()).map_err(unreadable)?;
        let from = contents(Header::new(cluster, identity, replayed.index), &replayed.state, 0);
        let voters = replayed.members.into_iter().filter(|(id, _)| replayed.voters.contains(id));
        let agents = replayed.state.state().agents().map(|agent| agent.id.0.clone()).collect();
        Ok(Survivor {
            node: node.0,
            voters: voters.map(|(id, endpoint)| (id.0, endpoint)).collect(),
            agents,
            unconfirmed_entries: replayed.index.saturating_sub(replayed.committed),
            restoration: Restoration::new(from, replayed.state, replayed.history, into, None)?,
            disk,
            directory: directory.to_owned(),
        })
    }

    /// See [`Restoration::pause`].
    pub fn pause(&mut self) -> Result<(), BackupError> {
        self.restoration.pause()
    }

    /// The cluster that [`Survivor::rebuild`] creates.
    pub fn cluster(&self) -> &Restored {
        self.restoration.cluster()
    }

    /// Creates the data directory of the new cluster's first node, and retires the survivor's: with one returning node, the survivor
    /// would give the old cluster a quorum again.
    pub fn rebuild(self, endpoint: &str) -> Result<Restored, BackupError> {
        let into = self.restoration.folder.clone();
        let (end, list) = (on_disk(&[u8::MAX]), on_disk(&RECORD_LIST));
        let ranges = [(PREFIX, &end[..]), (&list[..], &[&list[..], &[u8::MAX]].concat())];
        let restored = self.restoration.write_after(
            endpoint,
            |_| None,
            |disk| ranges.into_iter().try_for_each(|range| copy(self.disk.as_ref(), disk, TABLE, range)),
        )?;
        data_dir::retire(&self.directory, &into)
            .map_err(|source| StartError::DataDir { path: self.directory, source })?;
        Ok(restored)
    }
}
