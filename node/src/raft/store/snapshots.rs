//! Writes and reads the current Raft snapshot on disk, as a description and the bytes in chunks.
//!
//! Invariants
//! * the description is written, synced, after all chunks of its generation, so a crash leaves the old snapshot or the
//!   new one;
//! * chunks of other generations are garbage, and are deleted at the next snapshot or the next start.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rekindle_proto::payload::Format;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::raft::encoding;
use crate::raft::types::{LogId, Snapshot, SnapshotMeta};
use crate::runtime::threads::{free_in_background, run_low_priority};
use crate::storage::writer::{Writer, or_exit};
use crate::storage::{Disk, Op, Span, Table, corrupt};

const CURRENT_KEY: &[u8] = b"snapshot";
const CHUNK_BYTES: usize = 256 << 10;
/// A larger snapshot bypasses the log's writer, which it would block.
const MAX_INLINE_BYTES: usize = 1 << 20;
/// Number of chunks that are buffered and written as one file. Deleting a large file stalls the log on some file
/// systems.
const CHUNKS_PER_FILE: usize = 64;

/// The stored format of [`Description`].
pub(crate) const DESCRIPTION: Format = Format::disk("snapshot's description", 1);

/// Stores and loads snapshots. Stores are serialized across clones.
#[derive(Clone)]
pub(crate) struct Snapshots {
    disk: Arc<dyn Disk>,
    writer: Writer,
    /// Counts the stores that this process has completed in a row. It serializes them, and is deliberately held across `.await`.
    storing: Arc<Mutex<u64>>,
    requested: Arc<AtomicU64>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) generation: u64,
    pub(crate) bytes: u64,
    #[serde(with = "encoding")]
    pub(crate) meta: SnapshotMeta,
}

/// A snapshot's bytes, loaded lazily because openraft requests the snapshot between two entries.
#[derive(Clone)]
pub(crate) enum Data {
    Held(Bytes),
    Stored { snapshots: Snapshots, last: Option<LogId> },
}

impl Data {
    /// `None` if another snapshot has taken its place. Blocks.
    pub(crate) fn read(self) -> io::Result<Option<Bytes>> {
        let (snapshots, last) = match self {
            Data::Held(data) => return Ok(Some(data)),
            Data::Stored { snapshots, last } => (snapshots, last),
        };
        let its = || snapshots.description().map(|now| now.filter(|now| now.meta.last_log_id == last));
        let Some(Description { generation, bytes, .. }) = its()? else { return Ok(None) };
        match read(snapshots.disk.as_ref(), generation, bytes) {
            Err(_) if its()?.is_none() => Ok(None),
            read => snapshots.writer.damage.note(read).map(Some),
        }
    }
}

impl Snapshots {
    pub(crate) fn new(disk: Arc<dyn Disk>, writer: Writer) -> Self {
        Snapshots { disk, writer, storing: Arc::default(), requested: Arc::default() }
    }

    /// Makes a snapshot due for as long as the current one ends before `index`.
    pub(super) fn request(&self, index: u64) {
        self.requested.fetch_max(index, Ordering::Relaxed);
    }

    pub(super) fn requested(&self) -> u64 {
        self.requested.load(Ordering::Relaxed)
    }

    /// Makes this the current snapshot, unless the current one is at least as new: every start reinstalls that one, and
    /// a full disk has no space for a second copy.
    ///
    /// `show` passes the bytes to its callback in pieces of any size, on a low-priority thread.
    pub(crate) async fn store(
        &self,
        meta: &SnapshotMeta,
        show: impl FnOnce(&mut dyn FnMut(&[u8])) + Send + 'static,
    ) -> io::Result<()> {
        let mut completed = self.storing.lock().await;
        let current = self.description()?;
        let old = current.as_ref().map_or(0, |current| current.generation);
        let generation = old + 1;
        // First delete chunks left by a crash, which may be what fills the disk.
        if self.has_chunks_from(generation)? {
            self.writer.commit(vec![clear(generation..generation + 1)]).await?;
            self.reclaim(generation..generation + 1).await?;
        }
        if current.is_some_and(|current| current.meta.last_log_id >= meta.last_log_id) {
            return self.reclaim(0..old).await;
        }
        let earlier = std::mem::take(&mut *completed);
        let (bytes, mut ops) = self.write_in_background(move |disk| or_exit(write(disk, generation, show))).await?;
        ops.extend([describe(generation, bytes, meta), clear(0..generation)]);
        self.writer.commit(ops).await?;
        *completed = earlier + 1;
        self.reclaim(0..generation).await
    }

    /// The keys under which the files may have bytes of snapshots that are older than the current one.
    pub(super) async fn residue(&self) -> io::Result<Span> {
        let completed = self.storing.lock().await;
        // The first store of a process may reuse the generation of one that a crash has interrupted.
        let current = self.description()?.filter(|_| *completed > 1);
        let whole = Span::of(Table::Snapshot);
        Ok(match current {
            Some(current) => Span { to: key(current.generation - 1, u64::MAX), ..whole },
            None => whole,
        })
    }

    async fn reclaim(&self, generations: Range<u64>) -> io::Result<()> {
        let (from, to) = (key(generations.start, 0), key(generations.end, 0));
        self.write_in_background(move |disk| or_exit(disk.reclaim(Table::Snapshot, &from, &to))).await
    }

    async fn write_in_background<T: Send + 'static>(
        &self,
        write: impl FnOnce(&dyn Disk) -> T + Send + 'static,
    ) -> io::Result<T> {
        // Hold a writer handle: shutdown waits for all of them before it treats the database as closed.
        let held = (Arc::clone(&self.disk), self.writer.clone());
        run_low_priority(move || {
            let written = write(held.0.as_ref());
            drop(held);
            written
        })
        .await
    }

    fn has_chunks_from(&self, generation: u64) -> io::Result<bool> {
        let mut found = false;
        let read = self.disk.scan(Table::Snapshot, &key(generation, 0), &key(u64::MAX, 0), &mut |_, _| {
            found = true;
            ControlFlow::Break(())
        });
        self.writer.damage.note(read).map(|()| found)
    }

    /// Bytes of the current snapshot.
    pub(crate) fn size(&self) -> io::Result<u64> {
        Ok(self.description()?.map_or(0, |current| current.bytes))
    }

    /// The current snapshot, whose bytes are not read yet.
    pub(crate) fn current(&self) -> io::Result<Option<Snapshot>> {
        Ok(self.description()?.map(|current| self.stored(current.meta)))
    }

    /// A handle to a stored snapshot.
    pub(crate) fn stored(&self, meta: SnapshotMeta) -> Snapshot {
        Snapshot { snapshot: Data::Stored { snapshots: self.clone(), last: meta.last_log_id }, meta }
    }

    fn description(&self) -> io::Result<Option<Description>> {
        self.writer.damage.note(description(self.disk.as_ref()))
    }
}

fn description(disk: &dyn Disk) -> io::Result<Option<Description>> {
    disk.get(Table::Meta, CURRENT_KEY)?.map(|bytes| DESCRIPTION.decode(&bytes).map_err(corrupt)).transpose()
}

fn read(disk: &dyn Disk, generation: u64, bytes: u64) -> io::Result<Bytes> {
    let length = usize::try_from(bytes).map_err(corrupt)?;
    let mut data = Vec::with_capacity(length);
    disk.scan(Table::Snapshot, &key(generation, 0), &key(generation + 1, 0), &mut |_, chunk| {
        data.extend_from_slice(chunk);
        ControlFlow::Continue(())
    })?;
    if data.len() != length {
        return Err(corrupt(format!("the snapshot has {} bytes, {length} were stored", data.len())));
    }
    Ok(free_in_background(data))
}

/// The current snapshot of a stopped node.
pub(crate) fn load(disk: &dyn Disk) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
    let Some(Description { generation, bytes, meta }) = description(disk)? else { return Ok(None) };
    Ok(Some((meta, read(disk, generation, bytes)?)))
}

fn clear(generations: Range<u64>) -> Op {
    Op::DeleteRange { table: Table::Snapshot, from: key(generations.start, 0), to: key(generations.end, 0) }
}

/// Writes the bytes that `show` produces. Returns their length and the remaining operations, to be committed with the
/// [description](describe) that makes the snapshot visible.
pub(crate) fn write(
    disk: &dyn Disk,
    generation: u64,
    show: impl FnOnce(&mut dyn FnMut(&[u8])),
) -> io::Result<(u64, Vec<Op>)> {
    // One buffer for a whole file would grow to several times its size.
    let mut chunks: Vec<Vec<u8>> = Vec::new();
    let (mut length, mut outcome) = (0, Ok(()));
    let mut keys = (0..).map(|number| key(generation, number));
    let mut cut = |chunks: &mut Vec<Vec<u8>>| -> Vec<(Bytes, Bytes)> {
        chunks.drain(..).zip(&mut keys).map(|(chunk, key)| (key, chunk.into())).collect()
    };
    show(&mut |mut shown| {
        while !shown.is_empty() && outcome.is_ok() {
            if let Some(chunk) = chunks.last_mut().filter(|chunk| chunk.len() < CHUNK_BYTES) {
                let (piece, rest) = shown.split_at(shown.len().min(CHUNK_BYTES - chunk.len()));
                chunk.extend_from_slice(piece);
                length += piece.len();
                shown = rest;
            } else if chunks.len() == CHUNKS_PER_FILE {
                outcome = disk.ingest(Table::Snapshot, &cut(&mut chunks));
            } else {
                chunks.push(Vec::with_capacity(CHUNK_BYTES));
            }
        }
    });
    outcome?;
    let mut rest = cut(&mut chunks);
    if length > MAX_INLINE_BYTES {
        disk.ingest(Table::Snapshot, &std::mem::take(&mut rest))?;
    }
    Ok((length as u64, rest.into_iter().map(|(key, value)| Op::Put { table: Table::Snapshot, key, value }).collect()))
}

/// The write that makes this generation the current snapshot.
pub(crate) fn describe(generation: u64, bytes: u64, meta: &SnapshotMeta) -> Op {
    let description = Description { generation, bytes, meta: meta.clone() };
    let value = DESCRIPTION.encode(&description).into();
    Op::Put { table: Table::Meta, key: Bytes::from_static(CURRENT_KEY), value }
}

fn key(generation: u64, chunk: u64) -> Bytes {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&generation.to_be_bytes());
    key[8..].copy_from_slice(&chunk.to_be_bytes());
    Bytes::copy_from_slice(&key)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use openraft::testing::log_id;
    use tokio::sync::watch;

    use super::*;
    use crate::raft::types::{Membership, TypeConfig};
    use crate::storage::free_space::{Limits, Space};
    use crate::storage::rocks::{Mode, RocksDisk};
    use crate::storage::writer::{WriterMode, WriterThread};

    const LARGE: usize = 40 << 20;

    fn open(folder: &Path) -> (Snapshots, WriterThread) {
        let disk = RocksDisk::open(&folder.join("db"), Mode::Create, Limits::of(1 << 40, None));
        let disk: Arc<dyn Disk> = Arc::new(disk.expect("it opens"));
        let writer = Writer::start(Arc::clone(&disk), WriterMode::Thread, watch::channel(Space::Enough).1);
        let (writer, thread) = writer.expect("a writer");
        (Snapshots::new(disk, writer), thread)
    }

    /// Pseudo-random test data, so that no two chunks are the same.
    fn data(index: u64, length: usize) -> Bytes {
        let mut data = vec![0; length];
        blake3::Hasher::new().update(&index.to_be_bytes()).finalize_xof().fill(&mut data);
        data.into()
    }

    async fn store(snapshots: &Snapshots, index: u64, length: usize) {
        let last_log_id = Some(log_id::<TypeConfig>(1, 1, index));
        let meta = SnapshotMeta { last_log_id, last_membership: Membership::default() };
        snapshots.store(&meta, move |take| data(index, length).chunks(100_003).for_each(take)).await.expect("stored");
    }

    fn current(snapshots: &Snapshots) -> Data {
        snapshots.current().expect("readable").expect("a snapshot").snapshot
    }

    fn holds(snapshots: &Snapshots, index: u64, length: usize) -> bool {
        current(snapshots).read().expect("readable") == Some(data(index, length))
    }

    fn bytes_of(folder: &Path, kind: &str) -> usize {
        let files = fs::read_dir(folder.join("db")).expect("a folder").flatten().map(|file| file.path());
        let files = files.filter(|file| file.extension().is_some_and(|its| its == kind));
        usize::try_from(files.filter_map(|file| Some(file.metadata().ok()?.len())).sum::<u64>()).expect("a size")
    }

    #[tokio::test]
    async fn large_snapshots_bypass_the_write_ahead_log_and_do_not_accumulate() {
        let folder = tempfile::tempdir().expect("a folder");
        let (snapshots, thread) = open(folder.path());
        for index in 1..=3 {
            store(&snapshots, index, LARGE).await;
            assert!(holds(&snapshots, index, LARGE));
            assert!(bytes_of(folder.path(), "log") < MAX_INLINE_BYTES);
        }
        // Leave chunks behind, as a crash during the next snapshot would.
        write(snapshots.disk.as_ref(), 4, |take| take(&data(0, LARGE))).expect("written");
        store(&snapshots, 3, 0).await;
        drop(snapshots);
        thread.join();
        assert!((LARGE..2 * LARGE).contains(&bytes_of(folder.path(), "sst")));
    }

    #[tokio::test]
    async fn chunks_left_by_a_crash_are_not_part_of_the_next_snapshot() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut before = None;
        for (index, length) in
            (1..).zip([10, 2 * MAX_INLINE_BYTES, 3 * MAX_INLINE_BYTES, MAX_INLINE_BYTES, 2 * MAX_INLINE_BYTES])
        {
            let (snapshots, thread) = open(folder.path());
            assert!(before.replace(length).is_none_or(|before| holds(&snapshots, index - 1, before)));
            store(&snapshots, index, length).await;
            assert!(holds(&snapshots, index, length));
            write(snapshots.disk.as_ref(), index + 1, |take| take(&data(0, 4 * MAX_INLINE_BYTES))).expect("written");
            drop(snapshots);
            thread.join();
        }
    }

    #[tokio::test]
    async fn a_scrub_removes_older_and_interrupted_snapshots_and_spares_a_fresh_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let (snapshots, thread) = open(folder.path());
        let files_with = |index| -> Vec<_> {
            let marker = data(index, 32);
            let has_marker = |bytes: Vec<u8>| bytes.windows(marker.len()).any(|window| window == marker);
            let files = fs::read_dir(folder.path().join("db")).expect("a folder").flatten().map(|file| file.path());
            files.filter(|file| fs::read(file).is_ok_and(has_marker)).collect()
        };
        write(snapshots.disk.as_ref(), 1, |take| take(&data(0, 2 * MAX_INLINE_BYTES))).expect("written");
        for index in 1..=3 {
            assert!(!files_with(index - 1).is_empty());
            store(&snapshots, index, 2 * MAX_INLINE_BYTES).await;
            let current = files_with(index);
            let residue = snapshots.residue().await.expect("readable");
            assert!(snapshots.disk.scrub(&[residue]).expect("scrubbed"));
            assert!(files_with(index - 1).is_empty() && holds(&snapshots, index, 2 * MAX_INLINE_BYTES));
            assert!(index == 1 || files_with(index) == current, "snapshot {index} was rewritten");
        }
        drop(snapshots);
        thread.join();
    }

    #[tokio::test]
    async fn a_replaced_snapshot_is_distinguished_from_a_corrupt_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let (snapshots, thread) = open(folder.path());
        store(&snapshots, 1, 10).await;
        let first = current(&snapshots);
        store(&snapshots, 2, 10).await;
        assert_eq!(first.read().expect("no damage"), None);
        snapshots.writer.commit(vec![clear(0..3)]).await.expect("written");
        assert_eq!(current(&snapshots).read().expect_err("damage").kind(), io::ErrorKind::InvalidData);
        drop(snapshots);
        thread.join();
    }
}
