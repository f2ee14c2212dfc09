//! Implements openraft's log storage: keeps the Raft log and the vote on disk, with a cache of the log's tail.
//!
//! openraft does not wait for an append; the [`Writer`] batches many appends into one sync. Unwritten entries are in
//! the cache, so readers (replication, apply) see every entry from the moment it is appended.
//!
//! Invariants
//! * the cache is a contiguous suffix of the log, and holds every unwritten entry;
//! * votes, appends, truncations and purges are durable before they are acknowledged;
//! * the commit mark is not synced, because it only bounds what may be reapplied after a restart; it never reaches the
//!   disk before the entries that it covers.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use rekindle_proto::payload::Format;
use tokio::sync::watch;

use crate::raft::TERM_LIMIT;
use crate::raft::encoding::{Encoded, decode, encode};
use crate::raft::types::{LogEntry, LogId, TypeConfig, Vote};
use crate::runtime::lock;
use crate::runtime::mutants::Mutant;
use crate::runtime::threads::run_blocking;
use crate::storage::corrupt;
use crate::storage::free_space::Space;
use crate::storage::writer::Writer;
use crate::storage::{Disk, Durability, Op, Table};

const VOTE_KEY: &[u8] = b"vote";
const PURGED_KEY: &[u8] = b"purged";
const COMMITTED_KEY: &[u8] = b"committed";
/// The format of a log entry: its log id, and the command in the state machine's own encoding.
pub(crate) const ENTRY: Format = Format::disk("log entry", 1);
/// The format of the log's metadata: the vote, and the last purged and committed ids.
pub(crate) const MARK: Format = Format::disk("log's mark", 1);
/// Above this size, the cache evicts entries that are on disk.
const CACHE_BYTES: usize = 32 << 20;
/// The memory overhead of a cached entry, which doubles the size of a small one.
const CACHED_ENTRY_BYTES: usize = 176;
/// A read, and thus a message to a follower, stops at the first entry that exceeds this total.
const READ_BYTES: usize = 1 << 20;
/// The minimum interval between writes of the commit mark, each of which delays the following entries.
const COMMIT_MARK_INTERVAL: Duration = Duration::from_millis(50);

/// The log. Clones share it; each is also a reader.
#[derive(Clone)]
pub(crate) struct LogStore {
    disk: Arc<dyn Disk>,
    writer: Writer,
    tail: Arc<Mutex<Tail>>,
}

/// The vote and the purge and commit positions of the log.
pub(crate) struct LogStatus {
    /// The latest vote.
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    /// The last entry known to be committed.
    pub(crate) committed: Option<LogId>,
}

#[derive(Default)]
struct Tail {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// A write of `committed` is already scheduled.
    mark_is_due: bool,
    last: Option<LogId>,
    /// The first stored entry, if any. In a real log, it directly follows the purged ones.
    first: Option<u64>,
    cache: VecDeque<Cached>,
    cached_bytes: usize,
    /// Every entry up to here is on disk.
    written: Option<u64>,
    /// Counts truncations and purges.
    removals: u64,
}

struct Cached {
    entry: LogEntry,
    bytes: usize,
}

impl LogStore {
    /// Loads the log from disk.
    pub(crate) fn open(disk: Arc<dyn Disk>, writer: Writer) -> io::Result<Self> {
        let purged: Option<LogId> = mark(disk.as_ref(), PURGED_KEY)?;
        let last = match disk.last(Table::Log)? {
            Some((key, value)) => Some(decode_entry(&key, &value)?.log_id),
            None => purged,
        };
        let first = first_index(disk.as_ref())?;
        let expected = purged.map_or(0, |purged| purged.index + 1);
        if first.is_some_and(|first| first != expected) {
            return Err(corrupt(format!("the log has no entry {expected}")));
        }
        let vote: Option<Vote> = mark(disk.as_ref(), VOTE_KEY)?;
        if let Some(vote) = vote.filter(|vote| vote.leader_id.term > TERM_LIMIT) {
            let term = vote.leader_id.term;
            return Err(corrupt(format!(
                "the vote on disk has term {term}, above the limit of {TERM_LIMIT}, so it is damaged or forged. The \
                 other nodes continue while they have a quorum; keep a copy of the directory, and do not start this \
                 node on an empty one"
            )));
        }
        let tail = Tail {
            first,
            vote,
            purged,
            committed: mark(disk.as_ref(), COMMITTED_KEY)?,
            last,
            written: last.map(|last| last.index),
            ..Tail::default()
        };
        Ok(LogStore { disk, writer, tail: Arc::new(Mutex::new(tail)) })
    }

    /// Leaves the entries after `applied` until a leader has confirmed again that they are committed.
    pub(super) fn defer_replay(&self, applied: Option<LogId>) {
        lock(&self.tail).committed = applied;
    }

    /// Subscribes to the state of free disk space.
    pub(crate) fn space(&self) -> watch::Receiver<Space> {
        self.writer.space()
    }

    /// The log's metadata, from memory.
    pub(crate) fn log_status(&self) -> LogStatus {
        let tail = lock(&self.tail);
        LogStatus { vote: tail.vote, purged: tail.purged, committed: tail.committed.max(tail.purged) }
    }

    /// The id of an entry, if it exists.
    pub(crate) fn log_id(&self, index: u64) -> io::Result<Option<LogId>> {
        let entries = self.read(index, index.saturating_add(1), usize::MAX)?;
        Ok(entries.first().map(|entry| entry.log_id))
    }

    /// Entries that are appended and not on disk yet.
    pub(crate) fn unwritten(&self) -> u64 {
        let tail = lock(&self.tail);
        tail.last.map_or(0, |last| last.index).saturating_sub(tail.written.unwrap_or(0))
    }

    /// Whether nothing was ever stored.
    pub(crate) fn is_pristine(&self) -> bool {
        let tail = lock(&self.tail);
        tail.vote.is_none() && tail.last.is_none() && tail.purged.is_none()
    }

    async fn write_commit_mark(self) {
        tokio::time::sleep(COMMIT_MARK_INTERVAL).await;
        let committed = {
            let mut tail = lock(&self.tail);
            tail.mark_is_due = false;
            tail.committed
        };
        let ops = committed.iter().map(|committed| put_mark(COMMITTED_KEY, committed)).collect();
        // If the writer has stopped, the next append reports it.
        drop(self.writer.submit(ops, Durability::Buffered, || ()).await);
    }

    /// Reads the available entries of `from..to`, from the cache or else the disk. Stops after `bytes`, but never
    /// before the first entry.
    pub(crate) fn read(&self, from: u64, to: u64, bytes: usize) -> io::Result<Vec<LogEntry>> {
        loop {
            let view = lock(&self.tail).view(from, to, bytes);
            match self.read_disk(view.from, view.disk_to, bytes) {
                Ok(DiskRead { mut entries, cut }) => {
                    if !cut {
                        entries.extend(view.cached);
                    }
                    return Ok(entries);
                }
                // The log was truncated or purged between reading the cache and reading the disk: retry.
                Err(_) if lock(&self.tail).removals != view.removals => {}
                Err(error) => return self.writer.damage.note(Err(error)),
            }
        }
    }

    /// Reads all of `from..to`, or its first `bytes`. The entries must exist, so a gap is corruption.
    fn read_disk(&self, from: u64, to: u64, bytes: usize) -> io::Result<DiskRead> {
        let mut read = DiskRead { entries: Vec::new(), cut: false };
        if from >= to {
            return Ok(read);
        }
        let mut size = 0;
        let mut next = from;
        let mut failure = None;
        let mut visit = |key: &[u8], value: &[u8]| match decode_entry(key, value) {
            Ok(entry) if entry.log_id.index == next => {
                read.entries.push(entry);
                next += 1;
                size += value.len();
                read.cut = size >= bytes && next < to;
                if read.cut { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            }
            Ok(_) => ControlFlow::Break(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        };
        run_blocking(|| self.disk.scan(Table::Log, &key(from), &key(to), &mut visit))?;
        match failure {
            Some(error) => Err(error),
            None if next < to && !read.cut => Err(corrupt(format!("the log has no entry {next}"))),
            None => Ok(read),
        }
    }
}

struct DiskRead {
    entries: Vec<LogEntry>,
    /// The read stopped at the byte limit.
    cut: bool,
}

/// A consistent view of the cache for one read.
struct View {
    from: u64,
    /// The disk is read up to here, the rest is `cached`.
    disk_to: u64,
    cached: Vec<LogEntry>,
    removals: u64,
}

impl Tail {
    fn view(&self, from: u64, to: u64, bytes: usize) -> View {
        let end = self.last.map_or(0, |last| last.index + 1);
        let (from, to) = (from.max(self.first.unwrap_or(end)), to.min(end));
        let disk_to = to.min(self.first_cached().unwrap_or(end));
        View { from, disk_to, cached: self.cached(from, to, bytes), removals: self.removals }
    }

    fn first_cached(&self) -> Option<u64> {
        self.cache.front().map(|cached| cached.entry.log_id.index)
    }

    fn cached(&self, from: u64, to: u64, bytes: usize) -> Vec<LogEntry> {
        let Some(first) = self.first_cached() else { return Vec::new() };
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut size = 0;
        self.cache
            .range(skip.min(self.cache.len())..)
            .take_while(|cached| {
                let fits = cached.entry.log_id.index < to && size < bytes;
                size += cached.bytes;
                fits
            })
            .map(|cached| cached.entry.clone())
            .collect()
    }

    fn push(&mut self, entry: LogEntry, bytes: usize) {
        self.last = Some(entry.log_id);
        self.first.get_or_insert(entry.log_id.index);
        self.cached_bytes += bytes;
        self.cache.push_back(Cached { entry, bytes });
    }

    fn evict_written(&mut self) {
        while self.cached_bytes + self.cache.len() * CACHED_ENTRY_BYTES > CACHE_BYTES {
            let Some(first) = self.cache.front() else { return };
            if self.written.is_none_or(|written| written < first.entry.log_id.index) {
                return;
            }
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(first) = self.cache.pop_front() {
            self.cached_bytes -= first.bytes;
        }
    }

    fn pop_back(&mut self) {
        if let Some(last) = self.cache.pop_back() {
            self.cached_bytes -= last.bytes;
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let entries = self.read(start, end, READ_BYTES)?;
        // Entries after a gap must not be replicated. Only a stream that openraft has closed can miss its first entry.
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            return Ok(Vec::new());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.tail).vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = lock(&self.tail);
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if !Mutant::VoteForgotten.is_injected() {
            self.writer.commit(vec![put_mark(VOTE_KEY, vote)]).await?;
        }
        lock(&self.tail).vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut tail = lock(&self.tail);
        tail.committed = committed;
        if !std::mem::replace(&mut tail.mark_is_due, true) {
            tokio::spawn(self.clone().write_commit_mark());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(lock(&self.tail).committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut ops = Vec::new();
        let last = {
            let mut tail = lock(&self.tail);
            for entry in entries {
                let value = Bytes::from(encode(ENTRY, &entry));
                let bytes = value.len();
                ops.push(Op::Put { table: Table::Log, key: key(entry.log_id.index), value });
                tail.push(entry, bytes);
            }
            tail.last.map(|last| last.index)
        };
        let tail = Arc::clone(&self.tail);
        let done = move || {
            {
                let mut tail = lock(&tail);
                tail.written = tail.written.max(last);
                tail.evict_written();
            }
            callback.io_completed(Ok(()));
        };
        self.writer.submit(ops, Durability::Synced, done).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |last| last.index + 1);
        {
            let mut tail = lock(&self.tail);
            tail.removals += 1;
            while tail.cache.back().is_some_and(|cached| cached.entry.log_id.index >= from) {
                tail.pop_back();
            }
            tail.last = tail.last.min(last_log_id).max(tail.purged);
            tail.first = tail.first.filter(|first| *first < from);
        }
        self.writer.commit(vec![delete(from, u64::MAX)]).await?;
        // The callbacks of earlier appends, whose indexes are now truncated, have all run by now.
        let mut tail = lock(&self.tail);
        tail.written = tail.written.min(tail.last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        {
            let mut tail = lock(&self.tail);
            if tail.purged >= Some(log_id) {
                return Ok(());
            }
            tail.removals += 1;
            tail.purged = Some(log_id);
            let next = log_id.index + 1;
            let left = tail.last.is_some_and(|last| last.index >= next);
            tail.first = tail.first.filter(|_| left).map(|first| first.max(next));
            tail.last = tail.last.max(Some(log_id));
            while tail.cache.front().is_some_and(|cached| cached.entry.log_id.index <= log_id.index) {
                tail.pop_front();
            }
        }
        self.writer.commit(vec![put_mark(PURGED_KEY, &log_id), delete(0, log_id.index + 1)]).await
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

fn key(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_be_bytes())
}

fn delete(from: u64, to: u64) -> Op {
    Op::DeleteRange { table: Table::Log, from: key(from), to: key(to) }
}

/// The writes that make an empty log continue after `last`, with this vote.
pub(crate) fn begin(last: &LogId, vote: &Vote) -> Vec<Op> {
    vec![put_mark(PURGED_KEY, last), put_mark(VOTE_KEY, vote)]
}

/// The last entry that a stopped node knew to be committed.
pub(crate) fn committed(disk: &dyn Disk) -> io::Result<Option<LogId>> {
    mark(disk, COMMITTED_KEY)
}

/// The last entry that is purged on disk.
pub(super) fn purged(disk: &dyn Disk) -> io::Result<Option<LogId>> {
    mark(disk, PURGED_KEY)
}

/// Visits the entries of a stopped node from an index on, until the first error.
pub(crate) fn for_each(
    disk: &dyn Disk,
    from: u64,
    mut visit: impl FnMut(LogEntry) -> io::Result<()>,
) -> io::Result<()> {
    let mut outcome = Ok(());
    disk.scan(Table::Log, &key(from), &key(u64::MAX), &mut |key, value| {
        outcome = decode_entry(key, value).and_then(&mut visit);
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}

fn put_mark<T: Encoded>(name: &'static [u8], value: &T) -> Op {
    Op::Put { table: Table::Meta, key: Bytes::from_static(name), value: encode(MARK, value).into() }
}

fn mark<T: Encoded>(disk: &dyn Disk, name: &[u8]) -> io::Result<Option<T>> {
    let Some(bytes) = disk.get(Table::Meta, name)? else { return Ok(None) };
    decode(MARK, &bytes).map(Some).map_err(corrupt)
}

fn first_index(disk: &dyn Disk) -> io::Result<Option<u64>> {
    let mut first = None;
    disk.scan(Table::Log, &key(0), &key(u64::MAX), &mut |key, _| {
        first = key.try_into().ok().map(u64::from_be_bytes);
        ControlFlow::Break(())
    })?;
    Ok(first)
}

fn decode_entry(key: &[u8], value: &[u8]) -> io::Result<LogEntry> {
    let entry: LogEntry = decode(ENTRY, value).map_err(corrupt)?;
    if key != entry.log_id.index.to_be_bytes() {
        return Err(corrupt(format!("the log has entry {} under another index", entry.log_id.index)));
    }
    Ok(entry)
}
