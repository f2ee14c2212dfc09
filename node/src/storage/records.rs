//! Stores the large records of offloaded sessions (waiting ones that were moved from memory to disk) in chunks, so that a session's next
//! record writes only what has changed.
//!
//! Callers read and write whole records. The contents decide where a chunk ends, so an insertion changes only the chunks around it.
//!
//! * `record key, 0`: the *manifest*, which lists the hashes of the record's chunks;
//! * `5, generation, 255, hash`: a chunk, which all records of that session share.
//!
//! Invariants
//! * the write that deletes the last manifest with a chunk also deletes the chunk;
//! * a scan skips the records that are damaged, because peers have copies. All other damage is an error.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rekindle_state::history::is_record_key;

use super::corruption::is_damage;
use super::history_keys::{PREFIX, RECORD_LIST, TABLE, on_disk};
use super::{Disk, Durability, FrozenTable, Op, Table, Visit};

/// Records are chunked once this key exists. Releases before feature level 12 cannot read them.
const ENABLED_KEY: &[u8] = b"chunked";
/// A smaller record is stored whole.
pub(crate) const MIN_CHUNKED_BYTES: usize = 64 << 10;
/// A turn changes about a dozen places of a record, and each costs a chunk. Smaller chunks would lengthen the manifest by more than they save.
const MIN_CHUNK_BYTES: usize = 1 << 10;
const MAX_CHUNK_BYTES: usize = 32 << 10;
/// Beyond its minimum, a chunk has two to this power bytes on average.
const BOUNDARY_BITS: u32 = 10;
/// The keys of all records, manifests and chunks are in this range.
const RECORDS_FROM: &[u8] = b"history/\x05";
const RECORDS_TO: &[u8] = b"history/\x06";
/// The length of the prefix that the keys of one session share.
const SESSION_BYTES: usize = RECORDS_FROM.len() + size_of::<u64>();
const CHUNKS: [u8; 1] = [u8::MAX];
const HASH_BYTES: usize = 16;

/// The write that allows chunks, if they would be used for one of `ops`. It must precede those.
pub(crate) fn enable_chunks(ops: &[Op]) -> Option<Op> {
    let is_large = |op: &Op| matches!(record_write(op), Some((_, Some(value))) if value.len() >= MIN_CHUNKED_BYTES);
    ops.iter().any(is_large).then(|| Op::Put { table: TABLE, key: ENABLED_KEY.into(), value: Bytes::new() })
}

pub(super) struct RecordDisk {
    disk: Arc<dyn Disk>,
    is_enabled: AtomicBool,
    /// The secret of an encrypted disk, whose keys and chunk sizes must not reveal the contents.
    hash_key: [u8; 32],
    /// What each byte adds to the rolling hash.
    gear: [u64; 256],
}

impl RecordDisk {
    pub(super) fn open(disk: Arc<dyn Disk>) -> io::Result<Self> {
        let is_enabled = AtomicBool::new(disk.get(TABLE, ENABLED_KEY)?.is_some());
        let hash_key = blake3::derive_key("rekindle chunks of records", &disk.hash_key().unwrap_or_default());
        let mut random = blake3::Hasher::new_keyed(&hash_key).finalize_xof();
        let gear = std::array::from_fn(|_| {
            let mut bytes = [0; 8];
            random.fill(&mut bytes);
            u64::from_le_bytes(bytes)
        });
        Ok(RecordDisk { disk, is_enabled, hash_key, gear })
    }

    /// The length of the first chunk of `data`, by the gear hash of the 64 bytes before each position.
    fn chunk_length(&self, data: &[u8]) -> usize {
        let end = data.len().min(MAX_CHUNK_BYTES);
        let mut hash = 0_u64;
        let mut at = MIN_CHUNK_BYTES;
        while at < end {
            hash = (hash << 1).wrapping_add(self.gear[usize::from(data[at])]);
            at += 1;
            if hash >> (u64::BITS - BOUNDARY_BITS) == 0 {
                return at;
            }
        }
        end
    }

    /// The manifest of a record. Adds its chunks to `chunks`.
    fn split(&self, mut record: Bytes, chunks: &mut BTreeMap<Vec<u8>, Bytes>) -> Vec<u8> {
        let mut manifest = Vec::new();
        while !record.is_empty() {
            let chunk = record.split_to(self.chunk_length(&record));
            let hash = blake3::keyed_hash(&self.hash_key, &chunk).as_bytes()[..HASH_BYTES].to_vec();
            manifest.extend_from_slice(&hash);
            chunks.insert(hash, chunk);
        }
        manifest
    }

    /// The manifests of a session, by the keys of their records. `None` if some may be damaged.
    fn manifests(&self, session: &[u8]) -> io::Result<Option<BTreeMap<Vec<u8>, Vec<u8>>>> {
        let mut manifests = BTreeMap::new();
        let scanned = self.disk.scan(TABLE, session, &[session, &CHUNKS].concat(), &mut |key, value| {
            manifests.extend(record_of_manifest(key).map(|record| (record.to_vec(), value.to_vec())));
            ControlFlow::Continue(())
        });
        unless_damaged(scanned.map(|()| Some(manifests)))
    }

    /// Whether the record is stored in chunks, before or after this write.
    fn involves_chunks(&self, key: &[u8], value: Option<&Bytes>) -> io::Result<bool> {
        match value {
            _ if !self.is_enabled.load(Ordering::Relaxed) => Ok(false),
            Some(value) => Ok(value.len() >= MIN_CHUNKED_BYTES),
            None => match self.disk.get(TABLE, &manifest_key(key)) {
                Err(error) if is_damage(&error) => Ok(true),
                read => read.map(|manifest| manifest.is_some()),
            },
        }
    }

    /// The operations that store or delete these records of one session.
    fn chunked(&self, session: &[u8], records: BTreeMap<&Bytes, Option<&Bytes>>) -> io::Result<Vec<Op>> {
        let put = |key: Vec<u8>, value: Bytes| Op::Put { table: TABLE, key: key.into(), value };
        let delete = |key: Vec<u8>| Op::Delete { table: TABLE, key: key.into() };
        let hashes = |manifests: &BTreeMap<Vec<u8>, Vec<u8>>| -> BTreeSet<Vec<u8>> {
            manifests.values().flat_map(|manifest| manifest.chunks(HASH_BYTES)).map(<[u8]>::to_vec).collect()
        };
        // After damage, no chunk is reused or deleted. The copy of the database then leaves out those that no record needs.
        let mut manifests = self.manifests(session)?.unwrap_or_default();
        let before = hashes(&manifests);
        let mut ops = Vec::new();
        let mut chunks = BTreeMap::new();
        let mut is_repair = false;
        for (key, value) in records {
            ops.push(delete(key.to_vec()));
            if let Some(value) = value {
                let manifest = self.split(value.clone(), &mut chunks);
                ops.push(put(manifest_key(key), manifest.clone().into()));
                is_repair |= manifests.insert(key.to_vec(), manifest).is_some();
            } else {
                ops.push(delete(manifest_key(key)));
                manifests.remove(&key[..]);
            }
        }
        let new = chunks.into_iter().filter(|(hash, _)| is_repair || !before.contains(hash));
        ops.extend(new.map(|(hash, chunk)| put(chunk_key(session, &hash), chunk)));
        ops.extend(before.difference(&hashes(&manifests)).map(|hash| delete(chunk_key(session, hash))));
        Ok(ops)
    }
}

/// The key and the new value, if the operation writes or deletes a record.
fn record_write(op: &Op) -> Option<(&Bytes, Option<&Bytes>)> {
    match op {
        Op::Put { table: TABLE, key, value } if is_record(key) => Some((key, Some(value))),
        Op::Delete { table: TABLE, key } if is_record(key) => Some((key, None)),
        Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => None,
    }
}

fn is_record(key: &[u8]) -> bool {
    key.strip_prefix(PREFIX).is_some_and(is_record_key)
}

fn manifest_key(record: &[u8]) -> Vec<u8> {
    [record, &[0]].concat()
}

fn record_of_manifest(key: &[u8]) -> Option<&[u8]> {
    key.strip_suffix(&[0]).filter(|record| is_record(record))
}

fn chunk_key(session: &[u8], hash: &[u8]) -> Vec<u8> {
    [session, &CHUNKS, hash].concat()
}

fn unless_damaged<T>(read: io::Result<Option<T>>) -> io::Result<Option<T>> {
    read.or_else(|error| if is_damage(&error) { Ok(None) } else { Err(error) })
}

impl Disk for RecordDisk {
    fn write(&self, ops: &[Op], durability: Durability) -> io::Result<()> {
        let mut stored = Vec::with_capacity(ops.len());
        let mut sessions: BTreeMap<&[u8], BTreeMap<&Bytes, Option<&Bytes>>> = BTreeMap::new();
        for op in ops {
            if matches!(op, Op::Put { table: TABLE, key, .. } if key == ENABLED_KEY) {
                self.is_enabled.store(true, Ordering::Relaxed);
            }
            let is_pending = |key: &Bytes| sessions.get(&key[..SESSION_BYTES]).is_some_and(|it| it.contains_key(key));
            match record_write(op) {
                Some((key, value)) if is_pending(key) || self.involves_chunks(key, value)? => {
                    sessions.entry(&key[..SESSION_BYTES]).or_default().insert(key, value);
                }
                _ => stored.push(op.clone()),
            }
        }
        for (session, records) in sessions {
            stored.extend(self.chunked(session, records)?);
        }
        self.disk.write(&stored, durability)
    }

    fn ingest(&self, table: Table, pairs: &[(Bytes, Bytes)]) -> io::Result<()> {
        self.disk.ingest(table, pairs)
    }

    fn inner(&self) -> Option<&dyn Disk> {
        Some(self.disk.as_ref())
    }

    fn freeze(self: Arc<Self>, table: Table) -> io::Result<Box<dyn FrozenTable>> {
        let frozen = Arc::clone(&self.disk).freeze(table)?;
        Ok(if table == TABLE { Box::new(Records(frozen)) } else { frozen })
    }

    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if table == TABLE { Records(&Current(self.disk.as_ref())).get(key) } else { self.disk.get(table, key) }
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        if table == TABLE {
            Records(&Current(self.disk.as_ref())).scan(from, to, visit)
        } else {
            self.disk.scan(table, from, to, visit)
        }
    }

    fn last(&self, table: Table) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        self.disk.last(table)
    }
}

/// The history's table, with every write so far.
struct Current<'a>(&'a dyn Disk);

impl FrozenTable for Current<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.get(TABLE, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.0.scan(TABLE, from, to, visit)
    }
}

/// Reads whole records from a table.
struct Records<T>(T);

impl<T: Deref<Target: FrozenTable> + Send> Records<T> {
    /// `None` if the record is being deleted.
    fn join(&self, key: &[u8], manifest: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut record = Vec::new();
        for hash in manifest.chunks(HASH_BYTES) {
            let Some(chunk) = self.0.get(&chunk_key(&key[..SESSION_BYTES], hash))? else { return Ok(None) };
            record.extend(chunk);
        }
        Ok(Some(record))
    }

    /// Visits the records in `from..to`, which is within the range of records.
    fn scan_records(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let mut next = from.to_vec();
        let mut joined = Ok(());
        // The manifest of the last record may be at `to` itself.
        let scanned = self.0.scan(from, &manifest_key(to), &mut |stored, value| {
            let key = record_of_manifest(stored).unwrap_or(stored);
            if !is_record(key) || key < next.as_slice() || key >= to {
                return ControlFlow::Continue(());
            }
            let flow = match if key == stored { Ok(None) } else { self.join(key, value).map(Some) } {
                Ok(None) => visit(key, value),
                Ok(Some(record)) => record.map_or(ControlFlow::Continue(()), |record| visit(key, &record)),
                Err(error) => {
                    joined = Err(error);
                    return ControlFlow::Break(());
                }
            };
            next = manifest_key(key);
            flow
        });
        match scanned.and(joined) {
            Err(error) if is_damage(&error) => self.scan_listed(&next, to, visit),
            scanned => scanned,
        }
    }

    /// An iterator cannot pass a damaged block, whereas a lookup reads only the blocks that may have its key.
    fn scan_listed(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        let list = on_disk(&RECORD_LIST);
        let listed = |key: &[u8]| [&list[..], &key[PREFIX.len()..]].concat();
        let mut read = Ok(());
        self.0.scan(&listed(from), &listed(to), &mut |entry, _| {
            let key = on_disk(&entry[list.len()..]);
            match unless_damaged(self.get(&key)) {
                Ok(record) => record.map_or(ControlFlow::Continue(()), |record| visit(&key, &record)),
                Err(error) => {
                    read = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        read
    }
}

impl<T: Deref<Target: FrozenTable> + Send> FrozenTable for Records<T> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match self.0.get(key)? {
            None if is_record(key) => self.0.get(&manifest_key(key))?.map_or(Ok(None), |it| self.join(key, &it)),
            whole => Ok(whole),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> io::Result<()> {
        if to <= RECORDS_FROM || from >= RECORDS_TO {
            return self.0.scan(from, to, visit);
        }
        let parts = [(from, RECORDS_FROM), (from.max(RECORDS_FROM), to.min(RECORDS_TO)), (RECORDS_TO, to)];
        for (from, to) in parts.into_iter().filter(|(from, to)| from < to) {
            let mut flow = ControlFlow::Continue(());
            let mut visit = |key: &[u8], value: &[u8]| {
                flow = visit(key, value);
                flow
            };
            if from.starts_with(RECORDS_FROM) {
                self.scan_records(from, to, &mut visit)?;
            } else {
                self.0.scan(from, to, &mut visit)?;
            }
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }
}
