//! Replaces a database that has a damaged block by a copy, while the node runs.
//!
//! A compaction cannot skip such a block, even if all its keys have been replaced, and the database then rejects every write. The copy
//! leaves out the damaged [records](super::records), which the node fetches from its peers when it needs them. Other damage stops the node.
//!
//! Invariants
//! * each write goes to both databases, and none runs while a batch is copied, so the copy ends with the same contents;
//! * the directories are exchanged in one step, after the copy is synced, so a crash leaves one whole database.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::corruption::is_damage;
use super::rocks::{self, Mode};
use super::{Disk, Durability, FrozenTable, Op, Span, Table, Visit};
use crate::runtime::lock;

/// Writes wait while this much is copied.
const BATCH_BYTES: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Opens the database at a path.
pub(super) type Open = Box<dyn Fn(&Path, Mode) -> io::Result<Arc<dyn Disk>> + Send + Sync>;

pub(super) struct RenewableDisk {
    databases: Arc<Databases>,
    copier: Mutex<Option<JoinHandle<()>>>,
}

struct Databases {
    path: PathBuf,
    open: Open,
    /// The free space that a copy must leave.
    keep_free_bytes: u64,
    current: Mutex<Current>,
    /// Changes hold the read lock, and the copier holds the write lock.
    copy: RwLock<Option<Arc<dyn Disk>>>,
    /// The first error of a change to the copy.
    copy_error: Mutex<Option<io::Error>>,
    /// Held for a whole copy or scrub, because a copy may have values that are erased meanwhile.
    maintenance: Mutex<()>,
    frozen: Mutex<Vec<Weak<Frozen>>>,
    is_stopping: AtomicBool,
}

struct Current {
    /// `None` if it could not be opened again.
    disk: Option<Arc<dyn Disk>>,
    /// Whether a compaction has met the damage, and the database was opened again without compactions.
    is_held: bool,
    is_copying: bool,
    /// Why the last copy has failed.
    failure: Option<String>,
}

/// A view that ends when its database is closed.
struct Frozen(Mutex<Option<Box<dyn FrozenTable>>>);

impl Frozen {
    fn read<T>(&self, read: impl FnOnce(&dyn FrozenTable) -> io::Result<T>) -> io::Result<T> {
        let closed = || io::Error::new(io::ErrorKind::Interrupted, "the node has replaced its damaged database; retry");
        read(lock(&self.0).as_deref().ok_or_else(closed)?)
    }
}

impl FrozenTable for Arc<Frozen> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.read(|table| table.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.read(|table| table.scan(from, to, visit))
    }
}

impl RenewableDisk {
    /// `disk` is the open database at `path`. Its lock proves that no other process is still writing a copy.
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, open: Open, keep_free_bytes: u64) -> io::Result<Self> {
        let databases = Databases {
            path,
            open,
            keep_free_bytes,
            current: Mutex::new(Current { disk: Some(disk), is_held: false, is_copying: false, failure: None }),
            copy: RwLock::default(),
            copy_error: Mutex::default(),
            maintenance: Mutex::default(),
            frozen: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        };
        rocks::remove(&databases.copy_path())?;
        Ok(RenewableDisk { databases: Arc::new(databases), copier: Mutex::default() })
    }

    fn start_copy(&self, current: &mut Current, damage: &io::Error) -> io::Result<()> {
        if !current.is_copying {
            tracing::warn!(%damage, "the database is damaged: copying what is intact");
            let databases = Arc::clone(&self.databases);
            let copier = thread::Builder::new().name("database-copy".to_owned()).spawn(move || databases.renew())?;
            *lock(&self.copier) = Some(copier);
            current.is_copying = true;
            current.failure = None;
        }
        Ok(())
    }

    /// Applies a change to the database, and to its copy. Each change may be repeated.
    fn change(&self, change: impl Fn(&dyn Disk, bool) -> io::Result<()>) -> io::Result<()> {
        let databases = &self.databases;
        let copy = databases.copy.read().unwrap_or_else(PoisonError::into_inner);
        let changed = change(databases.writable()?.as_ref(), false);
        match changed {
            Err(damage) if is_damage(&damage) => {
                let mut current = lock(&databases.current);
                if !current.is_held {
                    databases.close(&mut current);
                    current.disk = Some((databases.open)(&databases.path, Mode::WithoutCompactions)?);
                    current.is_held = true;
                    self.start_copy(&mut current, &damage)?;
                }
                drop(current);
                change(databases.writable()?.as_ref(), false)?;
            }
            changed => changed?,
        }
        if let Some(Err(error)) = copy.as_deref().map(|copy| change(copy, true)) {
            lock(&databases.copy_error).get_or_insert(error);
        }
        Ok(())
    }
}

impl Drop for RenewableDisk {
    fn drop(&mut self) {
        self.databases.is_stopping.store(true, Ordering::Relaxed);
        // A panic in the copier has been reported by its hook.
        drop(lock(&self.copier).take().map(JoinHandle::join));
    }
}

impl Databases {
    fn copy_path(&self) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push("-copy");
        path.into()
    }

    fn readable(&self) -> io::Result<Arc<dyn Disk>> {
        lock(&self.current).disk.clone().ok_or_else(|| io::Error::other("the database could not be opened again"))
    }

    /// Fails if the database can be neither compacted nor replaced.
    fn writable(&self) -> io::Result<Arc<dyn Disk>> {
        let current = lock(&self.current);
        if let Some(failure) = current.failure.as_ref().filter(|_| current.is_held) {
            let reason = format!("the database is damaged, and cannot be copied: {failure}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        drop(current);
        self.readable()
    }

    /// Waits for the calls in progress, and closes the database.
    fn close(&self, current: &mut Current) {
        let disk = current.disk.take();
        while disk.as_ref().is_some_and(|disk| Arc::strong_count(disk) > 1) {
            thread::sleep(POLL_INTERVAL);
        }
        for frozen in lock(&self.frozen).drain(..).filter_map(|frozen| frozen.upgrade()) {
            *lock(&frozen.0) = None;
        }
    }

    fn renew(&self) {
        let _maintenance = lock(&self.maintenance);
        let copied = self.copy_all().and_then(|()| self.exchange());
        *self.copy.write().unwrap_or_else(PoisonError::into_inner) = None;
        let renewed = copied.and(rocks::remove(&self.copy_path()));
        match &renewed {
            Ok(()) => tracing::warn!("replaced the damaged database; missing records are fetched from peers"),
            Err(error) => {
                tracing::error!(%error, "cannot replace the damaged database; use `rekindle cluster replace`");
            }
        }
        let mut current = lock(&self.current);
        current.is_copying = false;
        current.failure = renewed.err().map(|error| error.to_string());
    }

    fn copy_all(&self) -> io::Result<()> {
        rocks::remove(&self.copy_path())?;
        let copy = (self.open)(&self.copy_path(), Mode::Create)?;
        {
            let mut slot = self.copy.write().unwrap_or_else(PoisonError::into_inner);
            let mut compressed = Table::ALL.into_iter().filter(|table| rocks::is_compressed(&self.path, *table));
            compressed.try_for_each(|table| copy.compress(table))?;
            *lock(&self.copy_error) = None;
            *slot = Some(Arc::clone(&copy));
        }
        for table in Table::ALL {
            let mut next = Some(Vec::new());
            while let Some(from) = next {
                if self.is_stopping.load(Ordering::Relaxed) {
                    return Err(io::Error::other("the node is stopping"));
                }
                if rekindle_files::volume(&self.path)?.free < self.keep_free_bytes {
                    return Err(io::Error::other("the disk has no space for a copy"));
                }
                let begun = Instant::now();
                next = self.copy_batch(copy.as_ref(), table, &from)?;
                // The node's own writes get half of the time.
                thread::sleep(begun.elapsed());
            }
        }
        copy.write(&[], Durability::Synced)
    }

    /// Returns the key at which the next batch begins.
    fn copy_batch(&self, copy: &dyn Disk, table: Table, from: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let _no_changes = self.copy.write().unwrap_or_else(PoisonError::into_inner);
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        self.readable()?.scan(table, from, &[u8::MAX], &mut |key, value| {
            batch.push(Op::Put { table, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
            bytes += key.len() + value.len();
            next = (bytes >= BATCH_BYTES).then(|| [key, &[0]].concat());
            if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        copy.write(&batch, Durability::Buffered).map(|()| next)
    }

    fn exchange(&self) -> io::Result<()> {
        let mut slot = self.copy.write().unwrap_or_else(PoisonError::into_inner);
        lock(&self.copy_error).take().map_or(Ok(()), Err)?;
        slot.take().map_or(Ok(()), |copy| copy.write(&[], Durability::Synced))?;
        let mut current = lock(&self.current);
        self.close(&mut current);
        let sync_directory = || File::open(self.path.join(".."))?.sync_all();
        // The mark counts the writes of the damaged database.
        let exchanged = rocks::remove_mark(&self.path)
            .and_then(|()| sync_directory())
            .and_then(|()| Ok(renameat_with(CWD, &self.path, CWD, self.copy_path(), RenameFlags::EXCHANGE)?));
        sync_directory()?;
        current.disk = Some((self.open)(&self.path, Mode::Existing)?);
        current.is_held &= exchanged.is_err();
        exchanged
    }
}

impl Disk for RenewableDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        self.change(|disk, is_copy| disk.write(ops, if is_copy { Durability::Buffered } else { durability }))
    }

    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        self.change(|disk, _| disk.ingest(table, pairs))
    }

    fn reclaim(&self, table: Table, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.change(|disk, _| disk.reclaim(table, from, to))
    }

    fn scrub(&self, spans: &[Span]) -> io::Result<bool> {
        let Ok(_maintenance) = self.databases.maintenance.try_lock() else { return Ok(false) };
        let current = lock(&self.databases.current);
        // A compaction would meet the damage again, and stop the writes. The copier may not have its lock yet.
        let Some(disk) = current.disk.clone().filter(|_| !current.is_held) else { return Ok(false) };
        drop(current);
        disk.scrub(spans)
    }

    fn hash_key(&self) -> Option<[u8; 32]> {
        self.databases.readable().ok()?.hash_key()
    }

    fn compress(&self, table: Table) -> io::Result<()> {
        self.change(|disk, _| disk.compress(table))
    }

    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        // The database is not closed before this handle is dropped, so closing it finds the view.
        let disk = self.databases.readable()?;
        let frozen = Arc::new(Frozen(Mutex::new(Some(Arc::clone(&disk).freeze(table)?))));
        let mut all = lock(&self.databases.frozen);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&frozen));
        Ok(Box::new(frozen))
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let read = self.databases.readable()?.get(table, key);
        if let Some(damage) = read.as_ref().err().filter(|error| is_damage(error)) {
            let mut current = lock(&self.databases.current);
            if current.failure.is_none() {
                self.start_copy(&mut current, damage)?;
            }
        }
        read
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.databases.readable()?.scan(table, from, to, visit)
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.databases.readable()?.last(table)
    }
}
