//! Implements the node's storage trait, `Disk`, on `RocksDB`, as used in production.
//!
//! By default, `RocksDB` silently drops synced records from its write-ahead log after a flipped bit. Here a torn tail from a
//! crash is accepted, and any other corruption is refused. The [`Mark`] beside the database distinguishes a torn tail
//! from a synced tail that is missing.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rekindle_files::{ignore_missing, open_despite_torn_log};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, DBRecoveryMode, ErrorKind, IngestExternalFileOptions, IteratorMode,
    LogLevel, Options, ReadOptions, Snapshot, SstFileWriter, WriteBatch, WriteBufferManager, WriteOptions,
};

use super::free_space::Limits;
use super::sync_mark::Mark;
use super::writer::size;
use super::{Disk, Durability, FrozenTable, Op, Span, Table, Visit};
use crate::runtime::exit::is_full;
use crate::runtime::memory;

/// The number of `RocksDB` info log files that are kept.
const INFO_LOGS: usize = 4;
const INFO_LOG_SIZE: usize = 1 << 20;
/// The manifest grows with every flush, and is rewritten at this size, or at six times that of its live part. The default is 1 GiB.
const MANIFEST_BYTES: usize = 1 << 20;
/// Bytes written to a table file between syncs, which bounds how long a sync of the log waits behind one.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// The minimum interval between forced flushes of the write buffers, each of which costs a few syncs.
const MIN_FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a reader may keep a file that a compaction has replaced.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a snapshot waits for the space that a compaction has borrowed.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The size of the block cache that all tables share. The kernel caches the files too.
const CACHE_BYTES: usize = 16 << 20;
const HISTORY_BUFFER_BYTES: u64 = 16 << 20;
/// Records of sessions resemble their neighbours, so larger blocks compress better. A lookup decompresses one.
const HISTORY_BLOCK_BYTES: usize = 16 << 10;
const FILTER_BITS_PER_KEY: f64 = 10.0;
/// At least what a write batch adds to a key and its value.
const OP_OVERHEAD_BYTES: usize = 24;
/// The write buffers are flushed early once they take this fraction of the process's memory limit.
const WRITE_BUFFERS_DIVISOR: usize = 16;
/// Opening uses one thread for this much of the memory limit, because each has a stack of 8 MiB. The default is always 16.
const MEMORY_PER_OPENING_THREAD: u64 = 512 << 20;
const MAX_OPENING_THREADS: i32 = 16;

/// Like the memory limit, it belongs to the process, and so outlasts a renewal of the database.
static WRITE_BUFFERS: LazyLock<WriteBufferManager> =
    LazyLock::new(|| WriteBufferManager::new_write_buffer_manager(write_buffers_bytes(memory::limit_bytes()), false));

/// Fits the write buffers to a changed memory limit.
pub(crate) fn set_memory_bytes(bytes: u64) {
    WRITE_BUFFERS.set_buffer_size(write_buffers_bytes(bytes));
}

/// `RocksDB` multiplies the result, so it must stay well below the type's maximum.
fn write_buffers_bytes(memory_bytes: u64) -> usize {
    usize::try_from(memory_bytes).unwrap_or(usize::MAX) / WRITE_BUFFERS_DIVISOR
}

/// Why a database could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// Another process, or another node of this one, has it open.
    #[error("{0}")]
    Locked(String),
    /// The database is corrupt or incomplete.
    #[error("{0}")]
    Corrupt(String),
    /// Anything else, a full disk for example.
    #[error("{0}")]
    Io(String),
}

/// How to open a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Creates it if it does not exist.
    Create,
    Existing,
    /// For an existing one with a block that no compaction can read.
    WithoutCompactions,
}

pub(crate) struct RocksDisk {
    db: DB,
    mark: Mark,
    /// When the write buffers were last flushed.
    flushed: Mutex<Instant>,
}

self_cell::self_cell!(
    struct OwnedSnapshot {
        owner: Arc<RocksDisk>,
        #[covariant]
        dependent: Snapshot,
    }
);

impl FrozenTable for (OwnedSnapshot, Table) {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let (snapshot, table) = self;
        snapshot.borrow_dependent().get_cf(snapshot.borrow_owner().family(*table)?, key).map_err(io_error)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let ((snapshot, table), mut options) = (self, ReadOptions::default());
        options.set_snapshot(snapshot.borrow_dependent());
        options.fill_cache(false);
        snapshot.borrow_owner().scan_with(options, *table, from, to, visit)
    }
}

impl Table {
    pub(crate) const ALL: [Table; 3] = [Table::Meta, Table::Log, Table::Snapshot];

    fn name(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Log => "log",
            Table::Snapshot => "snapshot",
        }
    }
}

impl RocksDisk {
    pub(crate) fn open(folder: &Path, mode: Mode, limits: Limits) -> Result<Self, OpenError> {
        let make = mode == Mode::Create;
        let mut options = Options::default();
        options.create_if_missing(make);
        options.create_missing_column_families(make);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_paranoid_checks(true);
        options.set_max_total_wal_size(limits.write_ahead_log);
        options.set_bytes_per_sync(BYTES_PER_SYNC);
        // Under load, routine flushes and compactions would rotate the warnings about stalls and errors out within an hour.
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(INFO_LOGS);
        options.set_max_log_file_size(INFO_LOG_SIZE);
        options.set_max_manifest_file_size(MANIFEST_BYTES);
        options.set_write_buffer_manager(&WRITE_BUFFERS);
        let threads = i32::try_from(memory::limit_bytes() / MEMORY_PER_OPENING_THREAD).unwrap_or(i32::MAX);
        options.set_max_file_opening_threads(threads.clamp(1, MAX_OPENING_THREADS));
        let cache = Cache::new_lru_cache(CACHE_BYTES);
        let family = |table: Table| {
            let mut options = family_options(table, limits, &cache, is_compressed(folder, table));
            options.set_disable_auto_compactions(mode == Mode::WithoutCompactions);
            ColumnFamilyDescriptor::new(table.name(), options)
        };
        // Once a compaction has filled the disk, no other starts until the largest write buffer would fit, even that of this unused table.
        let unused = || ColumnFamilyDescriptor::new("default", family_options(Table::Log, limits, &cache, false));
        let families = || Table::ALL.map(family).into_iter().chain([unused()]);
        let open = || DB::open_cf_descriptors(&options, folder, families());
        let db = open_despite_torn_log(folder, open, |error| error.kind() == ErrorKind::Corruption)
            .map_err(|error| open_error(&error))?;
        ignore_missing(fs::remove_file(unfinished(&db))).map_err(|error| OpenError::Io(error.to_string()))?;
        let marked = Mark::open(&mark_path(folder));
        let (mark, synced) = marked.map_err(|error| OpenError::Io(format!("the mark of the last sync: {error}")))?;
        let found = db.latest_sequence_number();
        match synced {
            Some(synced) if found < synced => Err(OpenError::Corrupt(format!(
                "the database ends at {found}, but was synced up to {synced}: the end of its log is missing"
            ))),
            _ => Ok(RocksDisk { db, mark, flushed: Mutex::new(Instant::now()) }),
        }
    }

    /// Flushes the write buffers. Deleted data stays in them and in the write-ahead log until all tables are flushed,
    /// which could take hours under a light load.
    fn empty_buffers(&self) -> io::Result<()> {
        {
            let mut flushed = self.flushed.lock().unwrap_or_else(PoisonError::into_inner);
            if flushed.elapsed() < MIN_FLUSH_INTERVAL {
                return Ok(());
            }
            *flushed = Instant::now();
        }
        Table::ALL.into_iter().try_for_each(|table| self.db.flush_cf(self.family(table)?).map_err(io_error))
    }

    fn scan_with(
        &self,
        mut options: ReadOptions,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> io::Result<()> {
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mut pairs = self.db.raw_iterator_cf_opt(self.family(table)?, options);
        pairs.seek_to_first();
        while pairs.item().is_some_and(|(key, value)| visit(key, value).is_continue()) {
            pairs.next();
        }
        pairs.status().map_err(io_error)
    }

    /// The database's files with this extension that are not empty.
    fn files(&self, extension: &str) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.db.path())? {
            let path = entry?.path();
            if path.extension().is_some_and(|its| its == extension) && path.metadata().is_ok_and(|it| it.len() > 0) {
                files.push(path);
            }
        }
        Ok(files)
    }

    fn count(&self, property: &str) -> io::Result<Option<u64>> {
        self.db.property_int_value(property).map_err(io_error)
    }

    /// Joins the spans that lie in the same file of the last level, which would otherwise be rewritten for each.
    fn joined(&self, spans: &[Span]) -> io::Result<Vec<Span>> {
        let files = self.db.live_files().map_err(io_error)?;
        let mut spans = spans.to_vec();
        spans.dedup_by(|span, earlier| {
            let own = || files.iter().filter(|file| file.column_family_name == span.table.name());
            let last_level = own().map(|file| file.level).max();
            let mut ends =
                own().filter(|file| Some(file.level) == last_level).filter_map(|file| file.end_key.as_deref());
            let is_joined = span.table == earlier.table && !ends.any(|end| earlier.to <= end && span.from > end);
            if is_joined {
                earlier.to = span.to.clone();
            }
            is_joined
        });
        Ok(spans)
    }

    /// Those of these files that exist, and that the database does not list: replaced ones, and the output of a compaction in progress.
    fn unlisted(&self, mut files: Vec<PathBuf>) -> io::Result<Vec<PathBuf>> {
        let live = self.db.live_files().map_err(io_error)?;
        let live: BTreeSet<_> = live.iter().filter_map(|file| Path::new(&file.name).file_name()).collect();
        files.retain(|file| file.file_name().is_none_or(|name| !live.contains(name)) && file.exists());
        Ok(files)
    }

    fn family(&self, table: Table) -> io::Result<&ColumnFamily> {
        self.db
            .cf_handle(table.name())
            .ok_or_else(|| io::Error::other(format!("the database has no table `{}`", table.name())))
    }
}

/// Removes a closed database and its sync mark, if they exist.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    remove_mark(folder).and(ignore_missing(fs::remove_dir_all(folder)))
}

pub(super) fn remove_mark(folder: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(mark_path(folder)))
}

fn mark_path(folder: &Path) -> PathBuf {
    folder.with_extension("synced")
}

pub(super) fn is_compressed(folder: &Path, table: Table) -> bool {
    compression_mark(folder, table).exists()
}

/// The path of a file that is being written for ingestion.
fn unfinished(db: &DB) -> PathBuf {
    db.path().join("ingesting")
}

/// An empty file that marks a table as compressed. Opening flushes and compacts at once, so it must know before it can read the database.
fn compression_mark(folder: &Path, table: Table) -> PathBuf {
    folder.join(format!("{}.compressed", table.name()))
}

/// Writes an SST file.
fn write_file(path: &Path, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::None);
    let mut writer = SstFileWriter::create(&options);
    writer.open(path).map_err(io_error)?;
    let (file, mut synced) = (File::open(path)?, 0);
    for (key, value) in pairs {
        writer.put(key, value).map_err(io_error)?;
        let written = writer.file_size();
        if written >= synced + BYTES_PER_SYNC {
            file.sync_data()?;
            synced = written;
        }
    }
    writer.finish().map_err(io_error)
}

fn family_options(table: Table, limits: Limits, cache: &Cache, is_compressed: bool) -> Options {
    let (mut options, mut blocks) = (Options::default(), BlockBasedOptions::default());
    // A large buffer lets log entries be purged before they reach a file. History records are long-lived, so they gain nothing.
    let buffer = if table == Table::Meta { limits.write_buffer.min(HISTORY_BUFFER_BYTES) } else { limits.write_buffer };
    options.set_write_buffer_size(usize::try_from(buffer).unwrap_or(usize::MAX));
    // Earlier releases lack LZ4, which is the default.
    options.set_compression_type(if is_compressed { DBCompressionType::Lz4 } else { DBCompressionType::None });
    // A compaction allocates a whole file in advance, even if it keeps nothing. The default of 64 MiB would fill a small disk.
    options.set_target_file_size_base(buffer);
    blocks.set_block_cache(cache);
    if table == Table::Meta {
        // An erasure rewrites the first level, and a file of each other level with those below it. The defaults are four times as large.
        options.set_max_bytes_for_level_base(4 * buffer);
        // Otherwise a file with a few scattered keys lies above 25 others, and takes them all into its compaction.
        options.set_max_compaction_bytes(2 * buffer);
        blocks.set_block_size(HISTORY_BLOCK_BYTES);
        // Every start looks up an id that is usually absent. Filters and indexes are partitioned, and share the cache instead of staying
        // in memory for every file.
        blocks.set_bloom_filter(FILTER_BITS_PER_KEY, false);
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_top_level_index_and_filter(true);
    }
    options.set_block_based_table_factory(&blocks);
    options
}

fn open_error(error: &rocksdb::Error) -> OpenError {
    let text = error.to_string();
    match error.kind() {
        _ if text.contains("Permission denied") => OpenError::Io(text),
        ErrorKind::IOError if is_locked(&text) => OpenError::Locked(text),
        ErrorKind::Corruption | ErrorKind::InvalidArgument => OpenError::Corrupt(text),
        // A file that the manifest names is not there.
        ErrorKind::IOError if text.contains("No such file") => OpenError::Corrupt(text),
        _ => OpenError::Io(text),
    }
}

/// Whether this process or another one holds the lock, as opposed to a lock file that cannot be opened.
fn is_locked(error: &str) -> bool {
    error.contains("lock hold by current process")
        || (error.contains("While lock file") && error.contains("temporarily unavailable"))
}

fn io_error(error: rocksdb::Error) -> io::Error {
    let kind = if error.kind() == ErrorKind::Corruption { io::ErrorKind::InvalidData } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

impl Disk for RocksDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let mut batch = WriteBatch::with_capacity_bytes(size(ops) + ops.len() * OP_OVERHEAD_BYTES);
        for op in ops {
            match op {
                Op::Put { table, key, value } => batch.put_cf(self.family(*table)?, key, value),
                Op::Delete { table, key } => batch.delete_cf(self.family(*table)?, key),
                Op::DeleteRange { table, from, to } => batch.delete_range_cf(self.family(*table)?, from, to),
            }
        }
        let mut options = WriteOptions::default();
        let sync = durability == Durability::Synced;
        options.set_sync(sync);
        self.db.write_opt(batch, &options).map_err(io_error)?;
        if sync { self.mark.set(self.db.latest_sequence_number()) } else { Ok(()) }
    }

    /// Bypasses the write-ahead log and the write buffers, which would write everything twice more and stall all writes
    /// when full.
    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        let (family, path) = (self.family(table)?, unfinished(&self.db));
        // Otherwise the database flushes during ingestion, while writes are blocked.
        self.db.flush_cf(family).map_err(io_error)?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let begun = Instant::now();
        while let Err(error) = write_file(&path, pairs) {
            ignore_missing(fs::remove_file(&path))?;
            if !is_full(&error) || begun.elapsed() > SPACE_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(SPACE_POLL_INTERVAL);
        }
        self.db.ingest_external_file_cf_opts(family, &options, vec![&path]).map_err(io_error)
    }

    fn reclaim(&self, table: Table, from: &[u8], to: &[u8]) -> io::Result<()> {
        let family = self.family(table)?;
        for file in self.db.live_files().map_err(io_error)? {
            if let (Some(first), Some(last)) = (file.start_key, file.end_key)
                && file.column_family_name == table.name()
                && from <= first.as_slice()
                && last.as_slice() < to
            {
                self.db.delete_file_in_range_cf(family, first, last).map_err(io_error)?;
            }
        }
        self.empty_buffers()
    }

    fn scrub(&self, spans: &[Span]) -> io::Result<bool> {
        // A compaction keeps what a backup in progress can read.
        if self.count("rocksdb.num-snapshots")? != Some(0) {
            return Ok(false);
        }
        // A manual compaction returns no error, but the database counts it.
        let errors = self.count("rocksdb.background-errors")?;
        let logs = self.files("log")?;
        Table::ALL.into_iter().try_for_each(|table| self.db.flush_cf(self.family(table)?).map_err(io_error))?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        for Span { table, from, to } in self.joined(spans)? {
            self.db.compact_range_cf_opt(self.family(table)?, Some(from), Some(to), &options);
            if self.count("rocksdb.background-errors")? != errors {
                return Ok(false);
            }
        }
        let mut replaced = self.unlisted([logs, self.files("sst")?].concat())?;
        let begun = Instant::now();
        while !replaced.is_empty() {
            if begun.elapsed() > DELETION_TIMEOUT {
                return Ok(false);
            }
            std::thread::sleep(DELETION_POLL_INTERVAL);
            replaced = self.unlisted(replaced)?;
        }
        File::open(self.db.path())?.sync_all().map(|()| true)
    }

    fn compress(&self, table: Table) -> io::Result<()> {
        fs::write(compression_mark(self.db.path(), table), [])?;
        self.db.set_options_cf(self.family(table)?, &[("compression", "kLZ4Compression")]).map_err(io_error)
    }

    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        Ok(Box::new((OwnedSnapshot::new(self, |disk| disk.db.snapshot()), table)))
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.db.get_cf(self.family(table)?, key).map_err(io_error)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.scan_with(ReadOptions::default(), table, from, to, visit)
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let last = self.db.iterator_cf(self.family(table)?, IteratorMode::End).next();
        let pair = last.transpose().map_err(io_error)?;
        Ok(pair.map(|(key, value)| (key.into_vec(), value.into_vec())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_data_is_freed_before_the_write_buffers_fill() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let disk = RocksDisk::open(&path, Mode::Create, Limits::of(1 << 40, None)).expect("it opens");
        let put = |table, key, bytes| Op::Put { table, key: Bytes::from_static(key), value: vec![7; bytes].into() };
        let remove =
            Op::DeleteRange { table: Table::Log, from: Bytes::from_static(b"a"), to: Bytes::from_static(b"b") };
        let ops = [put(Table::Log, b"a", 4 << 20), put(Table::Log, b"b", 1), put(Table::Meta, b"vote", 1), remove];
        disk.write(&ops, Durability::Synced).expect("written");
        *disk.flushed.lock().expect("no panic") -= MIN_FLUSH_INTERVAL;
        disk.reclaim(Table::Snapshot, b"a", b"b").expect("reclaimed");
        assert_eq!(disk.get(Table::Log, b"b").expect("readable"), Some(vec![7]));
        // Closing waits for the background threads that delete files.
        drop(disk);
        let files = fs::read_dir(&path).expect("a folder").flatten();
        let bytes: u64 = files.map(|file| file.metadata().expect("a file").len()).sum();
        assert!(bytes < 1 << 20, "{bytes} bytes");
    }

    #[test]
    fn no_table_makes_a_small_disk_reserve_a_large_write_buffer() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let limits = Limits::of(96 << 20, None);
        let _disk = RocksDisk::open(&path, Mode::Create, limits).expect("it opens");
        let files = fs::read_dir(&path).expect("a folder").flatten().map(|file| file.path());
        let options = files.filter(|file| file.to_string_lossy().contains("/OPTIONS-")).max().expect("its options");
        let options = fs::read_to_string(options).expect("readable");
        let sizes: Vec<_> = options.lines().filter_map(|line| line.trim().strip_prefix("write_buffer_size=")).collect();
        assert_eq!(sizes, [limits.write_buffer.to_string().as_str(); 4]);
    }

    #[test]
    fn a_table_is_compressed_only_on_request_and_also_while_it_is_reopened() {
        for is_compressed in [false, true] {
            let folder = tempfile::tempdir().expect("a folder");
            let open = || RocksDisk::open(&folder.path().join("db"), Mode::Create, Limits::of(1 << 40, None));
            let disk = open().expect("it opens");
            if is_compressed {
                disk.compress(Table::Meta).expect("set");
            }
            let put = Op::Put { table: Table::Meta, key: Bytes::from_static(b"a"), value: vec![7; 1 << 20].into() };
            disk.write(&[put], Durability::Synced).expect("written");
            drop(disk);
            let files = open().expect("it opens").db.live_files().expect("its files");
            assert_eq!(files.iter().map(|file| file.size < 1 << 19).collect::<Vec<_>>(), [is_compressed]);
        }
    }

    /// A database with two records, of which the second is synced or not, and the path of its log.
    fn two_records(path: &Path, second: Durability) -> PathBuf {
        let disk = RocksDisk::open(path, Mode::Create, Limits::of(1 << 40, None)).expect("it opens");
        let put =
            |key, bytes| [Op::Put { table: Table::Log, key: Bytes::from_static(key), value: vec![7; bytes].into() }];
        disk.write(&put(b"a", 100), Durability::Synced).expect("written");
        // It spans several blocks of the log.
        disk.write(&put(b"b", 100_000), second).expect("written");
        let files = fs::read_dir(path).expect("a folder").flatten().map(|file| file.path());
        files.filter(|file| file.extension().is_some_and(|extension| extension == "log")).max().expect("a log")
    }

    #[test]
    fn a_zero_filled_tail_is_a_torn_write_unless_it_was_synced() {
        for zeros_from in [1_024, 32_768, 99_999] {
            for second in [Durability::Buffered, Durability::Synced] {
                let folder = tempfile::tempdir().expect("a folder");
                let path = folder.path().join("db");
                let log = two_records(&path, second);
                let mut bytes = fs::read(&log).expect("readable");
                bytes[zeros_from..].fill(0);
                fs::write(&log, bytes).expect("writable");
                let opened = RocksDisk::open(&path, Mode::Existing, Limits::of(1 << 40, None));
                if second == Durability::Synced {
                    assert!(matches!(opened, Err(OpenError::Corrupt(_))), "zeros from {zeros_from}");
                    continue;
                }
                let disk = opened.expect("nothing that was synced is missing");
                assert_eq!(
                    [b"a", b"b"].map(|key| disk.get(Table::Log, key).expect("readable").is_some()),
                    [true, false]
                );
            }
        }
    }

    #[test]
    fn damage_before_a_zero_filled_tail_is_refused_and_the_log_is_unchanged() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let log = two_records(&path, Durability::Buffered);
        let mut bytes = fs::read(&log).expect("readable");
        bytes[50] ^= 1;
        bytes[1_024..].fill(0);
        fs::write(&log, &bytes).expect("writable");
        assert!(matches!(
            RocksDisk::open(&path, Mode::Existing, Limits::of(1 << 40, None)),
            Err(OpenError::Corrupt(_))
        ));
        assert!(fs::read(&log).expect("readable") == bytes);
    }

    #[test]
    fn a_lock_file_that_cannot_be_opened_is_not_reported_as_in_use() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("db");
        let open = || RocksDisk::open(&path, Mode::Create, Limits::of(1 << 40, None));
        let first = open().expect("it opens");
        assert!(matches!(open(), Err(OpenError::Locked(_))));
        drop(first);
        // File permissions would not stop root.
        fs::remove_file(path.join("LOCK")).and_then(|()| fs::create_dir(path.join("LOCK"))).expect("replaced");
        assert!(matches!(open(), Err(OpenError::Io(_))));
    }
}
