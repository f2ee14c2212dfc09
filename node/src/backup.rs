//! Saves the whole state of a cluster to a file, and restores a new cluster from it.
//!
//! Invariants
//! * a file is accepted only if it is byte for byte what a node wrote;
//! * the new cluster has its own identity and reuses no node id, so votes and acknowledgements from the old cluster do
//!   not count in it;
//! * its log reuses no index of the saved state, so identifiers derived from a log index keep their meaning.

pub(crate) mod file;
mod survivor;

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use chrono::DateTime;
use rekindle_model::cluster::features::Level;
use rekindle_model::ids::{Generation, NodeId, SessionId};
use rekindle_model::values::blobs::Reference;
use rekindle_model::values::checkpoint_files::Blob;
use rekindle_net::encryption::FileReader;
use rekindle_state::entry::Entry;
use rekindle_statemachine::StateMachine;
use serde::Serialize;

pub use self::file::CHECKPOINTS;
use self::file::{Header, Verified};
pub use self::survivor::Survivor;
use crate::error::StartError;
use crate::history::pages::References;
use crate::history::residue;
use crate::membership::participation::{self, ClusterIdentity};
use crate::raft::store::replay::apply_offline;
use crate::raft::store::restore;
use crate::state::history_buffer::{HistoryBuffer, PREFIX, TABLE, on_disk};
use crate::storage::{Disk, Durability, Op, data_dir};

/// Log indexes that the new cluster skips, because the old one may have continued after the backup: more than a month
/// at ten thousand entries per second.
const INDEX_GAP: u64 = 1 << 35;
/// The amount of history that is stored in one write.
const BATCH_BYTES: usize = 4 << 20;

/// For a cluster whose log has reached this index: the sessions below this generation are from the cluster of a backup.
pub(crate) fn first_own_generation(index: u64) -> Generation {
    Generation(index - index % INDEX_GAP)
}

/// A summary of a backup file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Contents {
    /// Name of the cluster.
    pub cluster: String,
    /// The cluster's identity in hex; empty if it has none.
    pub identity: String,
    /// Index of the last included log entry.
    pub index: u64,
    /// When that entry was proposed, in milliseconds since the Unix epoch.
    pub saved_at_ms: u64,
    /// The release that wrote it.
    pub release: String,
    /// Number of unfinished sessions.
    pub sessions: usize,
    /// Number of those sessions that have checkpoints in a blob store.
    pub sessions_with_blobs: usize,
    /// Number of registered protocols.
    pub protocols: usize,
    /// The checkpoints that the state refers to and does not contain.
    #[serde(skip)]
    pub blobs: Vec<StoredBlob>,
    /// The offset in the file after the state and its checksum.
    #[serde(skip)]
    pub state_end: u64,
    /// The feature level of the state.
    #[serde(skip)]
    pub level: Level,
}

impl Contents {
    /// The time of the state, in RFC 3339.
    pub fn saved_at(&self) -> String {
        let seconds = i64::try_from(self.saved_at_ms / 1_000).unwrap_or_default();
        // Without its `alloc` feature, chrono writes this format only through `Debug`.
        format!("{:?}", DateTime::from_timestamp(seconds, 0).unwrap_or_default())
    }
}

/// An object in a blob store that the state refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredBlob {
    /// A checkpoint of a deployment file's session.
    Checkpoint {
        /// Its session.
        session: (SessionId, Generation),
        /// The index of its role.
        role: u16,
        /// Its name, size and hash.
        blob: Blob,
    },
    /// A large value of an app.
    Value(Reference),
}

impl StoredBlob {
    /// Its size.
    pub fn bytes(&self) -> u64 {
        match self {
            StoredBlob::Checkpoint { blob, .. } => blob.bytes,
            StoredBlob::Value(reference) => reference.bytes,
        }
    }
}

/// A cluster restored from a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Restored {
    /// Its only node.
    pub node: u64,
    /// Its name.
    pub cluster: String,
    /// The cluster's identity in hex.
    pub identity: String,
    /// The backup that it starts from.
    pub from: Contents,
    /// Whether its sessions and schedules are paused.
    pub paused: bool,
    /// The apps and names of the schedules that had no pause before.
    pub paused_schedules: Vec<(String, String)>,
    /// Whether it has unfinished sessions of deployment files, which have no labels.
    #[serde(skip)]
    pub has_deployments: bool,
}

/// Why a cluster cannot be restored from a file.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is corrupt, or this release cannot read it.
    #[error("{} cannot be used: {reason}", path.display())]
    File {
        /// The backup file.
        path: PathBuf,
        /// Why the file cannot be used.
        reason: String,
    },
    /// A session or a schedule of the state has rejected its pause.
    #[error("the state cannot be paused: {0}")]
    Pause(String),
    /// The directory cannot be used for the new node.
    #[error(transparent)]
    Folder(#[from] StartError),
}

/// Reads and checks the state in a file, and returns a summary.
pub fn verify(file: &Path) -> Result<Contents, BackupError> {
    read(file).map(|(contents, ..)| contents)
}

/// A new cluster that has its identity and no data directory yet.
#[derive(Debug)]
pub struct Restoration {
    restored: Restored,
    identity: ClusterIdentity,
    state: StateMachine,
    /// History writes to apply after the records from `source`.
    history: Vec<Op>,
    /// The backup file from which the history's records are copied, and its checksum.
    source: Option<(PathBuf, blake3::Hash)>,
    folder: PathBuf,
}

impl Restoration {
    /// Reads a file and checks that `folder` is unused. The cluster keeps its name unless another one is given.
    pub fn prepare(file: &Path, folder: &Path, name: Option<&str>) -> Result<Self, BackupError> {
        let (from, state, checksum) = read(file)?;
        let source = Some((file.to_owned(), checksum));
        Ok(Restoration { source, ..Restoration::new(from, state, Vec::new(), folder, name)? })
    }

    fn new(
        from: Contents,
        state: StateMachine,
        history: Vec<Op>,
        folder: &Path,
        name: Option<&str>,
    ) -> Result<Self, BackupError> {
        let cluster = name.unwrap_or(&from.cluster).to_owned();
        data_dir::check_cluster(&cluster)?;
        data_dir::check_unused(folder)?;
        let identity = ClusterIdentity::random();
        let restored = Restored {
            node: state.last_node().0 + 1,
            cluster,
            identity: identity.to_string(),
            from,
            paused: false,
            paused_schedules: Vec::new(),
            has_deployments: state.state().deployments.sessions().any(|session| !session.has_ended()),
        };
        Ok(Restoration { restored, identity, state, history, source: None, folder: folder.to_owned() })
    }

    /// Makes the cluster start with every session and schedule paused.
    pub fn pause(&mut self) -> Result<(), BackupError> {
        self.restored.paused_schedules = self
            .state
            .pause_everything(NodeId(self.restored.node), &self.restored.from.saved_at())
            .map_err(|error| BackupError::Pause(error.to_string()))?;
        self.restored.paused = true;
        Ok(())
    }

    /// The cluster that [`Restoration::write`] creates.
    pub fn cluster(&self) -> &Restored {
        &self.restored
    }

    /// Creates the data directory of the first node, which others reach at `endpoint`, `host:port`.
    pub fn write(self, endpoint: &str) -> Result<Restored, BackupError> {
        self.write_with_entries(endpoint, |_| None)
    }

    /// Like [`Restoration::write`], but first applies the entries that `next` returns for the state so far. Benchmarks use it to create a
    /// large history.
    pub fn write_with_entries(
        self,
        endpoint: &str,
        next: impl FnMut(&StateMachine) -> Option<Entry>,
    ) -> Result<Restored, BackupError> {
        let source = self.source.clone();
        self.write_after(endpoint, next, |disk| {
            let Some((path, checksum)) = source else { return Ok(()) };
            let source = FileReader::open(&path)?;
            if file::read(source, |page| disk.write(page, Durability::Buffered))?.checksum != checksum {
                return Err(io::Error::other(format!("{} has changed during the restore", path.display())));
            }
            Ok(())
        })
    }

    /// Creates the data directory. `older_history` writes the history records that precede those in `self.history`.
    fn write_after(
        self,
        endpoint: &str,
        next_entry: impl FnMut(&StateMachine) -> Option<Entry>,
        older_history: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> Result<Restored, BackupError> {
        let Restoration { restored, identity, mut state, history, source, folder } = self;
        // Only a backup of level 6 has exactly the records of its state.
        let is_exact = source.is_some() && state.state().apps().history().is_indexed_in_store();
        let node = NodeId(restored.node);
        state.note_nodes([node]);
        state.mark_restored(&restored.from.saved_at());
        data_dir::fill(&folder, &restored.cluster, node, |disk| {
            if state.state().apps().history().is_indexed_in_store() {
                disk.compress(TABLE)?;
            }
            older_history(disk)?;
            disk.write(&history, Durability::Buffered)?;
            if !is_exact {
                audit(disk, &mut state, restored.from.index)?;
                disk.write(&[residue::unknown()], Durability::Buffered)?;
            }
            let (buffer, index) = (HistoryBuffer::default(), restored.from.index + INDEX_GAP);
            buffer.push_effects(index, state.restore_into_new_cluster(node, &rand::random()));
            let index = apply_all(disk, (&mut state, buffer), index, next_entry)?;
            let mut marks = restore::write(disk, node, endpoint, index, &Bytes::from(state.state().snapshot()))?;
            marks.push(participation::keep(identity));
            Ok(marks)
        })?;
        Ok(restored)
    }
}

/// Deletes the history records that do not belong to the state after the entry at `index`, and recounts the others.
fn audit(disk: &dyn Disk, machine: &mut StateMachine, index: u64) -> io::Result<()> {
    let (mut audit, mut next) = (machine.begin_audit(index), Some(on_disk(&[])));
    while let Some(from) = next.take() {
        let buffer = HistoryBuffer::default();
        disk.scan(TABLE, &from, &on_disk(&[u8::MAX]), &mut |key, value| {
            if buffer.bytes() >= BATCH_BYTES {
                next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            audit.check(&key[PREFIX.len()..], value).into_iter().for_each(|write| buffer.push(index, write));
            ControlFlow::Continue(())
        })?;
        disk.write(&buffer.pending().ops(), Durability::Buffered)?;
    }
    machine.finish_audit(&audit);
    Ok(())
}

/// Applies entries after the one at `index`, and writes their history records after those in the buffer. Returns the index of the last.
fn apply_all(
    disk: &dyn Disk,
    (state, mut buffer): (&mut StateMachine, HistoryBuffer),
    mut index: u64,
    mut next: impl FnMut(&StateMachine) -> Option<Entry>,
) -> io::Result<u64> {
    while let Some(entry) = next(state) {
        index += 1;
        apply_offline(disk, (state, &buffer), index, &entry)?;
        if buffer.bytes() >= BATCH_BYTES {
            disk.write(&std::mem::take(&mut buffer).pending().ops(), Durability::Buffered)?;
        }
    }
    disk.write(&buffer.pending().ops(), Durability::Buffered).map(|()| index)
}

fn read(path: &Path) -> Result<(Contents, StateMachine, blake3::Hash), BackupError> {
    let mut references = References::default();
    let note = |page: &[Op]| {
        references.note(page);
        Ok(())
    };
    let Verified { header, state, checksum, end } = FileReader::open(path)
        .and_then(|source| file::read(source, note))
        .map_err(|error| BackupError::File { path: path.to_owned(), reason: error.to_string() })?;
    let mut contents = contents(header, &state, end);
    let values: BTreeMap<_, _> = state
        .state()
        .apps()
        .references()
        .chain(references.kept_by(state.state().apps()))
        .map(|it| (it.name, it))
        .collect();
    contents.blobs.extend(values.into_values().map(StoredBlob::Value));
    Ok((contents, state, checksum))
}

fn contents(header: Header, machine: &StateMachine, state_end: u64) -> Contents {
    let live = || machine.state().deployments.sessions().filter(|session| !session.has_ended());
    let mut blobs = Vec::new();
    for session in live() {
        for (role, known) in (0..).zip(&session.roles) {
            let stored =
                |&blob| StoredBlob::Checkpoint { session: (session.id.clone(), session.generation), role, blob };
            blobs.extend(known.progress.checkpoint_blobs().map(stored));
        }
    }
    Contents {
        blobs,
        state_end,
        level: machine.state().level(),
        cluster: header.cluster,
        identity: header.identity.map_or_default(|identity| identity.to_string()),
        index: header.index,
        saved_at_ms: machine.app_time().0,
        release: header.release,
        sessions: live().count() + machine.state().apps().unfinished(),
        sessions_with_blobs: live().filter(|session| session.has_blobs()).count(),
        protocols: machine.state().deployments.protocols().count(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use std::time::Duration;

    use rekindle_model::cluster::access::{Access, Permission, TokenDigest};
    use rekindle_model::ids::{EntryTime, TokenName};
    use rekindle_proto::v1;
    use rekindle_rpc::Client;
    use rekindle_state::entry::EntryCommand;

    use super::file::tests::saved;
    use super::*;
    use crate::NodeConfig;
    use crate::storage::free_space::Limits;

    fn restore(file: &Path, folder: &Path, endpoint: &str, name: Option<&str>) -> Result<Restored, BackupError> {
        Restoration::prepare(file, folder, name)?.write(endpoint)
    }

    #[test]
    fn restore_rejects_a_directory_that_is_in_use() {
        let place = tempfile::tempdir().expect("a folder");
        let (file, folder) = (place.path().join("saved"), place.path().join("node"));
        std::fs::write(&file, saved(&StateMachine::default(), 0, 0)).expect("written");
        let restored = restore(&file, &folder, "127.0.0.1:1", Some("other")).expect("restored");
        assert_eq!((restored.node, restored.cluster.as_str()), (1, "other"));
        assert_ne!(restored.identity, restored.from.identity);
        let error = restore(&file, &folder, "127.0.0.1:1", None).expect_err("it is in use");
        assert!(error.to_string().contains("needs an empty directory"), "{error}");
        assert!(restore(&file, &place.path().join("next"), "127.0.0.1:1", Some("a b")).is_err());
        assert!(!place.path().join("next").exists(), "nothing is made for what cannot begin");
    }

    #[test]
    fn a_streamed_history_is_restored_unless_the_file_changes() {
        let place = tempfile::tempdir().expect("a folder");
        let (file, folder) = (place.path().join("saved"), place.path().join("node"));
        std::fs::write(&file, saved(&StateMachine::default(), 5, 0)).expect("written");
        restore(&file, &folder, "127.0.0.1:1", None).expect("restored");
        let disk = data_dir::open(&folder, "test", NodeId(1), Limits::of(1 << 40, None)).expect("it opens");
        for number in 0..5 {
            assert_eq!(disk.get(TABLE, &on_disk(&[2, number])).expect("readable"), Some(vec![number; 20]));
        }
        let prepared = Restoration::prepare(&file, &place.path().join("next"), None).expect("intact");
        std::fs::write(&file, saved(&StateMachine::default(), 4, 0)).expect("written");
        assert!(format!("{:?}", prepared.write("127.0.0.1:1")).contains("has changed during the restore"));
    }

    #[tokio::test]
    async fn a_restored_cluster_starts_with_the_saved_state() {
        let place = tempfile::tempdir().expect("a folder");
        let (file, folder) = (place.path().join("saved"), place.path().join("node"));
        let access = Access::unlimited(Permission::Read);
        let command =
            EntryCommand::CreateToken { token: TokenName("before".to_owned()), digest: TokenDigest([7; 32]), access };
        let mut state = StateMachine::default();
        state.apply(41, &Entry { time: EntryTime(5), proposer: NodeId(1), request: None, command, lookups: None });
        state.note_nodes([1, 2, 3].map(NodeId));
        std::fs::write(&file, saved(&state, 0, 0)).expect("written");

        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("its address").to_string();
        let id = NodeId(restore(&file, &folder, &endpoint, None).expect("restored").node);
        assert_eq!(id, NodeId(4));
        let config = NodeConfig::new(id, "test", &folder, BTreeMap::from([(id, endpoint.clone())]));
        let node = crate::start(config, listener).await.expect("it starts");
        let client = Client::connect([&endpoint]).expect("an endpoint").with_timeout(Duration::from_secs(60));
        assert_eq!(client.list_tokens().await.expect("a list")[0].name, "before");
        let revoke = v1::RevokeTokenRequest { name: "before".to_owned(), ..Default::default() };
        client.revoke_token(revoke).await.expect("it accepts writes");
        let status = client.get_status(v1::GetStatusRequest::default()).await.expect("a status");
        assert!(status.last_log_index > INDEX_GAP + 41, "{status:?}");
        node.shutdown().await;
    }
}
