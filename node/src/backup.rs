//! The whole state of a cluster in a file, and a new cluster that begins with it.
//!
//! Shape: [`MAGIC`], the length of the header (4 bytes, little-endian), the header, the snapshot of the state machine, and BLAKE3 of
//! all that comes before. If there are finished sessions, their records stand before the snapshot: [`HISTORY_MAGIC`], then pages, each with
//! its length, and the length 0. Large checkpoints may follow, after [`CHECKPOINTS`]; the command line writes and verifies those.
//!
//! Invariants
//! * what is read is, to the byte, what a node wrote;
//! * the new cluster has an identity of its own, and no node has a number that one of the old cluster had: nothing that was promised
//!   there counts here;
//! * no index of its log stands for something else in the old cluster, so that names made of one mean the same for good.

mod survivor;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rekindle_files::Links;
use rekindle_proto::payload::Format;
use rekindle_statemachine::apps::blobs::Reference;
use rekindle_statemachine::ids::{Generation, NodeId, SessionId};
use rekindle_statemachine::saved::Blob;
use rekindle_statemachine::{StateMachine, View};
use serde::{Deserialize, Serialize};

pub use self::survivor::Survivor;
use crate::error::StartError;
use crate::membership::participation::{self, ClusterIdentity};
use crate::raft::history::{self, HistoryStore};
use crate::raft::restore;
use crate::storage::{Disk, Durability, Op, data_dir};

const MAGIC: &[u8] = b"rekindle cluster snapshot\n";
/// Starts the checkpoints that follow the state.
pub const CHECKPOINTS: &[u8] = b"rekindle checkpoints 1\n";
/// Starts the records of finished sessions.
const HISTORY_MAGIC: &[u8] = b"rekindle history 1\n";
/// Of what stands before the state.
pub(crate) const HEADER: Format = Format::file("header of a cluster's snapshot", 1);
const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = blake3::OUT_LEN;
/// Larger than any header.
const MAX_HEADER_BYTES: u64 = 4 << 10;
/// More than the state machine's limits allow.
const MAX_STATE_BYTES: u64 = 4 << 30;
/// Log indexes that the new cluster skips, because the old one may have continued after the backup: more than a month
/// at ten thousand entries per second.
const INDEX_GAP: u64 = 1 << 35;

/// What is said of a saved state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster: String,
    /// `None` for a cluster that a release without identities began.
    pub(crate) identity: Option<ClusterIdentity>,
    /// Of the last entry that is in it.
    pub(crate) index: u64,
    /// That wrote it.
    pub(crate) release: String,
    /// Bytes of the state.
    pub(crate) bytes: u64,
}

/// What is in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Contents {
    /// Name of the cluster.
    pub cluster: String,
    /// What tells it from every other one, in hex; empty if nothing does.
    pub identity: String,
    /// Index of the last entry that is in it.
    pub index: u64,
    /// When that was proposed, in milliseconds since the Unix epoch.
    pub saved_at_ms: u64,
    /// The release that wrote it.
    pub release: String,
    /// How many have not ended.
    pub sessions: usize,
    /// How many of these have checkpoints in a blob store.
    pub sessions_with_blobs: usize,
    /// How many there are.
    pub protocols: usize,
    /// The checkpoints that the state refers to and does not contain.
    #[serde(skip)]
    pub blobs: Vec<StoredBlob>,
    /// The offset in the file after the state and its checksum.
    #[serde(skip)]
    pub state_end: u64,
}

/// What the state refers to in a blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredBlob {
    /// Of a deployment file's session.
    Checkpoint {
        /// Its session.
        session: (SessionId, Generation),
        /// The number of its role.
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

/// A cluster that can begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Restored {
    /// Its only node.
    pub node: u64,
    /// Its name.
    pub cluster: String,
    /// What tells it from every other one, in hex.
    pub identity: String,
    /// What it begins with.
    pub from: Contents,
}

/// Why a cluster does not begin with a file.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not what a node wrote, or this release does not read it.
    #[error("{} cannot be used: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The folder cannot be that of the new node.
    #[error(transparent)]
    Folder(#[from] StartError),
}

/// The bytes of a file, in parts.
pub(crate) fn parts(
    cluster: String,
    identity: Option<ClusterIdentity>,
    index: u64,
    view: &View,
    history: Vec<u8>,
) -> [Bytes; 3] {
    let state = if history.is_empty() { view.snapshot() } else { [history, view.snapshot()].concat() };
    let release = env!("CARGO_PKG_VERSION").to_owned();
    let header = HEADER.encode(&Header { cluster, identity, index, release, bytes: state.len() as u64 });
    let length = u32::try_from(header.len()).expect("a name and some numbers");
    let head = [MAGIC, &length.to_le_bytes(), &header].concat();
    let checksum = blake3::Hasher::new().update(&head).update(&state).finalize();
    [head.into(), state.into(), Bytes::copy_from_slice(checksum.as_bytes())]
}

/// The records of finished sessions as they stand in a file; empty if there are none.
pub(crate) fn history(store: &HistoryStore) -> io::Result<Vec<u8>> {
    let (mut bytes, mut from) = (Vec::new(), Vec::new());
    while let Some(page) = store.export(&from)? {
        if bytes.len() as u64 > MAX_STATE_BYTES / 2 {
            return Err(io::Error::other(format!(
                "a backup holds at most {} bytes of finished sessions",
                MAX_STATE_BYTES / 2
            )));
        }
        bytes.extend(u32::try_from(page.records.len()).map_err(io::Error::other)?.to_le_bytes());
        bytes.extend(page.records);
        from = page.next;
    }
    Ok(if bytes.is_empty() { bytes } else { [HISTORY_MAGIC, &bytes, &[0; LENGTH_BYTES]].concat() })
}

/// The writes that store the records of finished sessions, and the snapshot after them.
fn split_history(state: &[u8]) -> io::Result<(Vec<Op>, &[u8])> {
    let Some(mut rest) = state.strip_prefix(HISTORY_MAGIC) else { return Ok((Vec::new(), state)) };
    let mut writes = Vec::new();
    loop {
        let next = rest.split_first_chunk::<LENGTH_BYTES>();
        let next = next.and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        let (page, after) = next.ok_or_else(|| io::Error::other("its history is truncated"))?;
        if page.is_empty() {
            return Ok((writes, after));
        }
        writes.extend(history::puts(page)?);
        rest = after;
    }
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
    history: Vec<Op>,
    folder: PathBuf,
}

impl Restoration {
    /// Reads a file and checks that `folder` is unused. The cluster keeps its name unless another one is given.
    pub fn prepare(file: &Path, folder: &Path, name: Option<&str>) -> Result<Self, BackupError> {
        let (from, state, history) = read(file)?;
        Restoration::new(from, state, history, folder, name)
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
        let restored = Restored { node: state.last_node().0 + 1, cluster, identity: identity.to_string(), from };
        Ok(Restoration { restored, identity, state, history, folder: folder.to_owned() })
    }

    /// The cluster that [`Restoration::write`] creates.
    pub fn cluster(&self) -> &Restored {
        &self.restored
    }

    /// Creates the data directory of the first node, which others reach at `endpoint`, `host:port`.
    pub fn write(self, endpoint: &str) -> Result<Restored, BackupError> {
        self.write_after(endpoint, |_| Ok(()))
    }

    /// `older_history` writes the records that precede those in memory.
    fn write_after(
        self,
        endpoint: &str,
        older_history: impl FnOnce(&dyn Disk) -> io::Result<()>,
    ) -> Result<Restored, BackupError> {
        let Restoration { restored, identity, mut state, history, folder } = self;
        let node = NodeId(restored.node);
        state.note_nodes([node]);
        state.restore_into_new_cluster(node, &rand::random());
        let data = Bytes::from(state.snapshot());
        data_dir::fill(&folder, &restored.cluster, node, |disk| {
            older_history(disk)?;
            disk.write(&history, Durability::Buffered)?;
            let mut marks = restore::write(disk, node, endpoint, restored.from.index + INDEX_GAP, &data)?;
            marks.push(participation::keep(identity));
            Ok(marks)
        })?;
        Ok(restored)
    }
}

fn read(path: &Path) -> Result<(Contents, StateMachine, Vec<Op>), BackupError> {
    let unusable = |reason| BackupError::File { path: path.to_owned(), reason };
    let bytes = read_state(path).map_err(|error| unusable(error.to_string()))?;
    let (header, state, history) = decode(&bytes).map_err(unusable)?;
    let mut contents = contents(header, &state, bytes.len() as u64);
    let values: BTreeMap<_, _> =
        state.apps().references().chain(history::references(&history, state.apps())).map(|it| (it.name, it)).collect();
    contents.blobs.extend(values.into_values().map(StoredBlob::Value));
    Ok((contents, state, history))
}

/// The bytes of a file without its checkpoints, which may not fit into memory.
fn read_state(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = rekindle_files::open(path, Links::Followed)?;
    let mut bytes = Vec::new();
    (&mut file).take(MAX_HEADER_BYTES).read_to_end(&mut bytes)?;
    let end = state_end(&bytes).unwrap_or(MAX_STATE_BYTES).min(MAX_STATE_BYTES);
    file.take((end + CHECKPOINTS.len() as u64).saturating_sub(bytes.len() as u64)).read_to_end(&mut bytes)?;
    let end = usize::try_from(end).unwrap_or(usize::MAX);
    if bytes.get(end..).is_some_and(|rest| rest.starts_with(CHECKPOINTS)) {
        bytes.truncate(end);
    }
    Ok(bytes)
}

/// Where the state ends according to the header.
fn state_end(head: &[u8]) -> Option<u64> {
    let (length, _) = head.get(MAGIC.len()..)?.split_first_chunk::<LENGTH_BYTES>()?;
    let (header, _) = split(head)?.ok()?;
    header
        .bytes
        .checked_add(u64::from(u32::from_le_bytes(*length)) + (MAGIC.len() + LENGTH_BYTES + CHECKSUM_BYTES) as u64)
}

fn decode(bytes: &[u8]) -> Result<(Header, StateMachine, Vec<Op>), String> {
    if !bytes.starts_with(&MAGIC[..MAGIC.len().min(bytes.len())]) || bytes.is_empty() {
        return Err("it is not a cluster snapshot, or its header is damaged".to_owned());
    }
    let parts = split(bytes);
    let whole =
        bytes.split_last_chunk::<CHECKSUM_BYTES>().is_some_and(|(rest, sum)| *blake3::hash(rest).as_bytes() == *sum);
    match parts {
        Some(Ok((header, state))) if whole && state.len() as u64 == header.bytes => {
            let (history, state) = split_history(state).map_err(|error| error.to_string())?;
            let state = StateMachine::restore(state).map_err(|error| error.to_string())?;
            Ok((header, state, history))
        }
        Some(Err(reason)) if whole => Err(reason),
        Some(Ok((header, state))) if (state.len() as u64) < header.bytes => {
            Err(format!("it is truncated: it has {} of {} bytes of the state", state.len(), header.bytes))
        }
        None if !whole => Err("it is truncated, or its header is damaged".to_owned()),
        Some(_) | None => Err("it is damaged: its checksum does not match".to_owned()),
    }
}

/// The header, if it can be read, and what should be the state. `None` if the file ends before that.
fn split(bytes: &[u8]) -> Option<Result<(Header, &[u8]), String>> {
    let (length, rest) = bytes.get(MAGIC.len()..)?.split_first_chunk::<LENGTH_BYTES>()?;
    let (header, rest) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    let state = &rest[..rest.len().saturating_sub(CHECKSUM_BYTES)];
    Some(HEADER.decode::<Header>(header).map(|header| (header, state)).map_err(|error| error.to_string()))
}

fn contents(header: Header, state: &StateMachine, state_end: u64) -> Contents {
    let live = || state.sessions().filter(|session| !session.has_ended());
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
        cluster: header.cluster,
        identity: header.identity.map(|identity| identity.to_string()).unwrap_or_default(),
        index: header.index,
        saved_at_ms: state.time().0,
        release: header.release,
        sessions: live().count() + state.apps().unfinished(),
        sessions_with_blobs: live().filter(|session| session.has_blobs()).count(),
        protocols: state.protocols().count(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use std::time::Duration;

    use rekindle_proto::client::Client;
    use rekindle_proto::convert::request;
    use rekindle_proto::v1;
    use rekindle_statemachine::command::Entry;
    use rekindle_statemachine::ids::EntryTime;

    use super::*;
    use crate::NodeConfig;

    fn restore(file: &Path, folder: &Path, endpoint: &str, name: Option<&str>) -> Result<Restored, BackupError> {
        Restoration::prepare(file, folder, name)?.write(endpoint)
    }

    fn saved() -> Vec<u8> {
        let identity = Some(ClusterIdentity::of_byte(7));
        parts("test".to_owned(), identity, 41, &StateMachine::default().view(), Vec::new()).concat()
    }

    fn refused(bytes: &[u8]) -> String {
        decode(bytes).map(|(header, ..)| header).expect_err("not what was written")
    }

    #[test]
    fn what_was_written_is_read_back() {
        let (header, state, _) = decode(&saved()).expect("as it was written");
        assert_eq!((header.cluster.as_str(), header.index), ("test", 41));
        assert_eq!(state, StateMachine::default());
    }

    #[test]
    fn every_bit_and_every_byte_counts() {
        let saved = saved();
        for at in 0..saved.len() {
            for bit in 0..8 {
                let mut changed = saved.clone();
                changed[at] ^= 1 << bit;
                refused(&changed);
            }
            refused(&saved[..at]);
        }
        refused(&[saved.as_slice(), b"\0"].concat());
    }

    #[test]
    fn the_reason_says_what_kind_of_damage_it_is() {
        let saved = saved();
        assert!(refused(b"{}").contains("not a cluster snapshot,"));
        assert!(refused(b"").contains("not a cluster snapshot,"));
        assert!(refused(&saved[..saved.len() - CHECKSUM_BYTES - 1]).contains("it is truncated: it has"));
        let mut damaged = saved.clone();
        damaged[saved.len() - CHECKSUM_BYTES - 1] ^= 1;
        assert!(refused(&damaged).contains("it is damaged"));
        let mut newer = saved[..saved.len() - CHECKSUM_BYTES].to_vec();
        newer[MAGIC.len() + LENGTH_BYTES] += 1;
        newer.extend(blake3::hash(&newer).as_bytes());
        assert!(refused(&newer).contains("format version 2"), "{}", refused(&newer));
    }

    #[test]
    fn a_folder_is_filled_once() {
        let place = tempfile::tempdir().expect("a folder");
        let (file, folder) = (place.path().join("saved"), place.path().join("node"));
        std::fs::write(&file, saved()).expect("written");
        let restored = restore(&file, &folder, "127.0.0.1:1", Some("other")).expect("restored");
        assert_eq!((restored.node, restored.cluster.as_str()), (1, "other"));
        assert_ne!(restored.identity, restored.from.identity);
        let error = restore(&file, &folder, "127.0.0.1:1", None).expect_err("it is in use");
        assert!(error.to_string().contains("needs an empty directory"), "{error}");
        assert!(restore(&file, &place.path().join("next"), "127.0.0.1:1", Some("a b")).is_err());
        assert!(!place.path().join("next").exists(), "nothing is made for what cannot begin");
    }

    fn protocol(name: &str) -> v1::RegisterProtocolRequest {
        let text = format!("module {name};\nglobal protocol {name}(role A, role B) {{ ping() from A to B; }}\n");
        let (path, main) = (format!("{name}.scr"), format!("{name}.scr"));
        v1::RegisterProtocolRequest { sources: vec![v1::Source { path, text }], main, ..Default::default() }
    }

    #[tokio::test]
    async fn a_cluster_begins_with_what_was_saved() {
        let place = tempfile::tempdir().expect("a folder");
        let (file, folder) = (place.path().join("saved"), place.path().join("node"));
        let command = request::register_protocol(&protocol("Before"), || true).expect("a protocol");
        let mut state = StateMachine::default();
        state.apply(41, &Entry { time: EntryTime(5), proposer: NodeId(1), request: None, command });
        state.note_nodes([1, 2, 3].map(NodeId));
        std::fs::write(&file, parts("test".to_owned(), None, 41, &state.view(), Vec::new()).concat()).expect("written");

        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = listener.local_addr().expect("its address").to_string();
        let id = NodeId(restore(&file, &folder, &endpoint, None).expect("restored").node);
        assert_eq!(id, NodeId(4));
        let config = NodeConfig::new(id, "test", &folder, BTreeMap::from([(id, endpoint.clone())]));
        let node = crate::start(config, listener).await.expect("it starts");
        let client = Client::connect([&endpoint]).expect("an endpoint").with_timeout(Duration::from_secs(60));
        client.register_protocol(protocol("After")).await.expect("it leads");
        let mut names: Vec<String> =
            client.list_protocols(false).await.expect("a list").into_iter().map(|protocol| protocol.name).collect();
        names.sort();
        assert_eq!(names, ["After", "Before"]);
        let status = client.get_status(v1::GetStatusRequest::default()).await.expect("a status");
        assert!(status.last_log_index > INDEX_GAP + 41, "{status:?}");
        node.shutdown().await;
    }
}
