//! The database of an agent.
//!
//! `RocksDB`, as the nodes use it: a torn end of its log, as a crash leaves it, is accepted, any other damage refused.

use std::borrow::Cow;
use std::path::Path;

use rand::random_range;
use rekindle_deployment_core::store::{Change, StoredSession, events};
use rekindle_files::open_despite_torn_log;
use rekindle_net::encryption::{Cipher, DataKey};
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::agents::{DiskProgress, RoleProgress};
use rekindle_statemachine::ids::{SessionKey, StoreId};
use rocksdb::{
    DB, DBCompressionType, DBRecoveryMode, Direction as Order, ErrorKind, IteratorMode, Options, ReadOptions,
    WriteBatch, WriteOptions,
};

use super::floors::Floors;
use super::keys::{self, CIPHER_KEY, Head, IDENTITY_KEY, RecordKind};

/// Size of the memtable. Little of its data is read again, and most is soon deleted.
const WRITE_BUFFER_BYTES: usize = 32 << 20;
const MAX_WAL_BYTES: u64 = 128 << 20;
/// Number of diagnostic log files that the database keeps.
const MAX_INFO_LOGS: usize = 4;
const MAX_INFO_LOG_BYTES: usize = 1 << 20;
/// The manifest grows with every flush, and is rewritten at this size. The default is 1 GiB.
const MAX_MANIFEST_BYTES: usize = 1 << 20;
/// Every read sorts the range tombstones in the write buffer. Each recovery and each finished session adds some.
const FLUSH_AT_TOMBSTONES: &str = "memtable_max_range_deletions=512";
/// Longer runs of records are deleted with one range tombstone.
const MAX_SINGLE_DELETES: u64 = 4_096;

pub(crate) struct Disk {
    db: DB,
    id: StoreId,
    cipher: Option<Cipher>,
}

/// Key and value.
type Record = (Box<[u8]>, Box<[u8]>);

/// Changes that are written together: all of them, or none. Reuse it: it remembers what it has deleted before.
#[derive(Default)]
pub(crate) struct Batch {
    writes: WriteBatch,
    floors: Floors,
    cipher: Option<Cipher>,
}

impl Disk {
    /// Opens the database in `folder`, or makes one. A new one has an identity that no other has.
    pub(crate) fn open(folder: &Path) -> Result<Self, String> {
        let mut options =
            Options::default().get_options_from_string(FLUSH_AT_TOMBSTONES).map_err(|error| error.to_string())?;
        options.create_if_missing(true);
        // The default is LZ4, which earlier releases cannot read.
        options.set_compression_type(DBCompressionType::None);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_paranoid_checks(true);
        options.set_max_total_wal_size(MAX_WAL_BYTES);
        options.set_write_buffer_size(WRITE_BUFFER_BYTES);
        options.set_keep_log_file_num(MAX_INFO_LOGS);
        options.set_max_log_file_size(MAX_INFO_LOG_BYTES);
        options.set_max_manifest_file_size(MAX_MANIFEST_BYTES);
        let is_corruption = |error: &rocksdb::Error| error.kind() == ErrorKind::Corruption;
        let db = open_despite_torn_log(folder, || DB::open(&options, folder), is_corruption)
            .map_err(|error| error.to_string())?;
        let known = db.get(IDENTITY_KEY).map_err(|error| error.to_string())?;
        let id = if let Some(bytes) = known {
            keys::decode(&bytes).ok_or("its identity cannot be read")?
        } else {
            let id = new_id();
            let mut batch = WriteBatch::default();
            batch.put(IDENTITY_KEY, keys::encode(&id));
            write(&db, batch)?;
            id
        };
        let cipher = DataKey::of_file(&folder.with_extension("key")).map_err(|error| error.to_string())?;
        let disk = Disk { db, id, cipher };
        disk.encrypt_earlier_records()?;
        Ok(disk)
    }

    /// Encrypts, in one write, the records from before the agent had a key.
    fn encrypt_earlier_records(&self) -> Result<(), String> {
        let used = self.db.get(CIPHER_KEY).map_err(|error| error.to_string())?;
        let cipher = match (&self.cipher, used) {
            (None, None) => return Ok(()),
            (Some(cipher), None) => cipher,
            (Some(cipher), Some(used)) if used == cipher.id().as_bytes() => return Ok(()),
            (_, Some(_)) => return Err("the file with its data key is lost".to_owned()),
        };
        let mut batch = WriteBatch::default();
        for record in self.db.iterator(IteratorMode::From(&[1], Order::Forward)) {
            let (key, value) = record.map_err(|error| error.to_string())?;
            batch.put(&key, cipher.encrypt(&key, &[&value[..]]));
        }
        batch.put(CIPHER_KEY, cipher.id());
        write(&self.db, batch)?;
        self.compact();
        Ok(())
    }

    fn decrypt<'a>(&self, key: &[u8], value: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
        let Some(cipher) = &self.cipher else { return Ok(Cow::Borrowed(value)) };
        cipher.decrypt(key, value).map(Cow::Owned).map_err(|error| error.to_string())
    }

    /// An empty batch for this disk.
    pub(crate) fn batch(&self) -> Batch {
        Batch { cipher: self.cipher.clone(), ..Batch::default() }
    }

    /// Which store it is.
    pub(crate) fn id(&self) -> StoreId {
        self.id
    }

    /// Gives up all that is here: what comes from now on is another store.
    pub(crate) fn start_over(&mut self) -> Result<StoreId, String> {
        let id = new_id();
        let mut batch = WriteBatch::default();
        // The identity is before every session.
        batch.delete_range(vec![1], keys::END_KEY.to_vec());
        batch.put(IDENTITY_KEY, keys::encode(&id));
        write(&self.db, batch)?;
        self.id = id;
        Ok(id)
    }

    /// How far every role got.
    pub(crate) fn reached(&self) -> Result<DiskProgress, String> {
        let mut found = DiskProgress::new();
        for session in self.sessions()? {
            let end = keys::after(keys::session_prefix(&session));
            let mut from = keys::session_prefix(&session);
            while let Some((key, _)) = self.first(&from, Order::Forward)?.filter(|(key, _)| **key < *end) {
                let role = keys::parse(&key[keys::session_prefix(&session).len()..]).ok_or("a key cannot be read")?.0;
                from = keys::after(keys::role_prefix(&session, role));
                if let Some(reached) = self.reached_by(&session, role)? {
                    found.insert((session.0.clone(), session.1, role), reached);
                }
            }
        }
        Ok(found)
    }

    /// `None` if only messages are kept of the role.
    fn reached_by(&self, session: &SessionKey, role: RoleId) -> Result<Option<RoleProgress>, String> {
        let key = keys::key(session, role, RecordKind::Head, 0);
        let Some(head) = self.db.get(&key).map_err(|error| error.to_string())? else { return Ok(None) };
        let head = self.decrypt(&key, &head)?;
        let Head { incarnation, base } = keys::decode(&head).ok_or("a record of a role cannot be read")?;
        let (first, last) = [0, u64::MAX].map(|index| keys::key(session, role, RecordKind::Event, index)).into();
        let event = self.first(&last, Order::Reverse)?.filter(|(key, _)| **key >= *first);
        let event = event.and_then(|(key, _)| keys::parse(&key[keys::session_prefix(session).len()..]));
        let position = event.map_or(0, |(_, _, index)| index + 1).max(base.position);
        Ok(Some(RoleProgress { incarnation, position }))
    }

    /// The record at this key, or the next one in this direction.
    fn first(&self, from: &[u8], order: Order) -> Result<Option<Record>, String> {
        self.db.iterator(IteratorMode::From(from, order)).next().transpose().map_err(|error| error.to_string())
    }

    /// Writes and syncs. What failed is not tried again: nobody knows what it left behind.
    pub(crate) fn write(&self, batch: &mut Batch) -> Result<(), String> {
        write(&self.db, std::mem::take(&mut batch.writes))
    }

    /// Gives back the room of what is deleted. The database does that by itself only as more is written.
    pub(crate) fn compact(&self) {
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
    }

    /// All that is kept of a session.
    pub(crate) fn load(&self, session: &SessionKey) -> Result<StoredSession, String> {
        let prefix = keys::session_prefix(session);
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(keys::after(prefix.clone()));
        let mut kept = StoredSession::default();
        for record in self.db.iterator_opt(IteratorMode::From(&prefix, Order::Forward), options) {
            let (key, value) = record.map_err(|error| error.to_string())?;
            read(&mut kept, &key[prefix.len()..], &self.decrypt(&key, &value)?)
                .ok_or_else(|| format!("a record of session `{}` cannot be read", session.0))?;
        }
        Ok(kept)
    }

    /// The sessions of which anything is kept.
    pub(crate) fn sessions(&self) -> Result<Vec<SessionKey>, String> {
        let mut found = Vec::new();
        let mut from = vec![1];
        loop {
            let mut records = self.db.iterator(IteratorMode::From(&from, Order::Forward));
            let Some(record) = records.next() else { return Ok(found) };
            let (key, _) = record.map_err(|error| error.to_string())?;
            let session = keys::session_of(&key).ok_or("a key cannot be read")?;
            from = keys::after(keys::session_prefix(&session));
            found.push(session);
        }
    }
}

/// Neither that of no store, nor that of a lost one.
fn new_id() -> StoreId {
    StoreId(random_range(1..u64::MAX))
}

fn write(db: &DB, batch: WriteBatch) -> Result<(), String> {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    db.write_opt(batch, &options).map_err(|error| error.to_string())
}

fn read(kept: &mut StoredSession, rest: &[u8], value: &[u8]) -> Option<()> {
    let (role, subject, index) = keys::parse(rest)?;
    let role = kept.roles.entry(role).or_default();
    match subject {
        RecordKind::Head => Head { incarnation: role.incarnation, base: role.base } = keys::decode(value)?,
        RecordKind::Event => {
            role.events.insert(index, keys::decode(value)?);
        }
        RecordKind::Message(direction, peer) => {
            let message = keys::decode_message(index, value)?;
            role.messages.entry((direction, peer)).or_default().insert(index, message.into());
        }
    }
    Some(())
}

impl Batch {
    /// Whether there is nothing to write.
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Bytes to write.
    pub(crate) fn size(&self) -> usize {
        self.writes.size_in_bytes()
    }

    /// Nothing of the session is needed any more.
    pub(crate) fn forget(&mut self, session: &SessionKey) {
        self.delete_all(&keys::session_prefix(session));
    }

    /// Adds a change.
    pub(crate) fn add(&mut self, session: &SessionKey, change: &Change) {
        match change {
            Change::Begin { role, incarnation, history } => {
                self.head(session, *role, &Head { incarnation: *incarnation, base: history.base.clone() });
                self.delete(session, *role, RecordKind::Event, 0..=u64::MAX);
                for (position, event) in events(history) {
                    self.put(session, *role, RecordKind::Event, position, &keys::encode_event(event));
                }
            }
            Change::Event { role, position, event } => {
                self.put(session, *role, RecordKind::Event, *position, &keys::encode_event(*event));
            }
            Change::Message { role, peer, direction, message } => {
                self.put(
                    session,
                    *role,
                    RecordKind::Message(*direction, *peer),
                    message.index,
                    &keys::encode_message(message),
                );
            }
            Change::Undo { role, peer, direction, last } => {
                self.delete(session, *role, RecordKind::Message(*direction, *peer), last + 1..=u64::MAX);
            }
            Change::Forget { role, incarnation, base } => {
                self.head(session, *role, &Head { incarnation: *incarnation, base: base.clone() });
                if let Some(last) = base.position.checked_sub(1) {
                    self.delete_up_to(session, *role, RecordKind::Event, last);
                }
                for (counts, direction) in [(&base.sent, Direction::Send), (&base.received, Direction::Receive)] {
                    for (peer, last) in counts.iter() {
                        self.delete_up_to(session, *role, RecordKind::Message(direction, peer), last);
                    }
                }
            }
            Change::Leave { role } => self.delete_all(&keys::role_prefix(session, *role)),
        }
    }

    fn head(&mut self, session: &SessionKey, role: RoleId, head: &Head) {
        self.store(&keys::key(session, role, RecordKind::Head, 0), &keys::encode(head));
    }

    fn store(&mut self, key: &[u8], value: &[u8]) {
        match &self.cipher {
            Some(cipher) => self.writes.put(key, cipher.encrypt(key, &[value])),
            None => self.writes.put(key, value),
        }
    }

    fn put(&mut self, session: &SessionKey, role: RoleId, subject: RecordKind, index: u64, value: &[u8]) {
        self.floors.written(&keys::key(session, role, subject, 0), index);
        self.store(&keys::key(session, role, subject, index), value);
    }

    fn delete_up_to(&mut self, session: &SessionKey, role: RoleId, subject: RecordKind, last: u64) {
        let indices = self.floors.raise(keys::key(session, role, subject, 0), last);
        if last.saturating_sub(*indices.start()) < MAX_SINGLE_DELETES {
            indices.for_each(|index| self.writes.delete(keys::key(session, role, subject, index)));
        } else {
            self.delete(session, role, subject, indices);
        }
    }

    fn delete_all(&mut self, prefix: &[u8]) {
        let end = keys::after(prefix.to_vec());
        self.floors.remove(prefix, &end);
        self.writes.delete_range(prefix, &end);
    }

    fn delete(
        &mut self,
        session: &SessionKey,
        role: RoleId,
        subject: RecordKind,
        indices: std::ops::RangeInclusive<u64>,
    ) {
        let key = |index: &u64| keys::key(session, role, subject, *index);
        self.writes.delete_range(key(indices.start()), keys::after(key(indices.end())));
    }
}
