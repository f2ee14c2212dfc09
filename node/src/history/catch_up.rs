//! Copies the leader's history store to a lagging follower in pages, before that receives a snapshot. It applies from feature level 6 on.
//!
//! The follower states its [`Position`], and the leader answers with the next [`Page`]: the keys that have changed since, or, if its
//! list of changes does not reach that far back, a range of all keys. The leader keeps no state, so a transfer resumes after a failed
//! call, and with another leader.
//!
//! Invariants
//! * a page holds only committed changes, so the follower's disk is never behind its own state, whenever the transfer stops;
//! * the follower accepts a page only if it continues from its position, and is newer than its own writes;
//! * a page deletes no record of an offloaded session, because the follower may yet apply an entry that loads it.

use std::io;

use bytes::Bytes;
use rekindle_proto::payload::Format;
use rekindle_state::history::is_record_key;
use serde::{Deserialize, Serialize};

use super::{END_KEY, HistoryStore, Progress, fragments, key_after, residue};
use crate::runtime::threads::{run_blocking, run_low_priority};
use crate::state::history_buffer::{KeyRange, Writes};
use crate::storage::corrupt;
use crate::storage::entry_bytes::EntryBytes;

/// Version 1 is a page of [`pages`](super::pages).
const PAGE: Format = Format::wire("history records", 2);
const POSITION: Format = Format::wire("history position", 1);

/// How much of the history a node has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// It has the changes of all entries up to this index.
    pub(crate) through: u64,
    /// An unfinished copy: the index that it will reach, and its next key.
    copy: Option<(u64, Vec<u8>)>,
}

impl Position {
    pub(crate) fn encode(&self) -> Bytes {
        POSITION.encode(self).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        POSITION.decode(bytes).map_err(corrupt)
    }
}

#[derive(Serialize, Deserialize)]
struct Page {
    /// The values are at least as recent as this entry.
    through: u64,
    scope: Scope,
    /// `None` stands for a deleted key.
    records: Vec<(Vec<u8>, Option<EntryBytes>)>,
}

#[derive(Serialize, Deserialize)]
enum Scope {
    /// The keys that the entries after this index changed, and the ranges that they deleted.
    Changes { after: u64, ranges: Vec<KeyRange> },
    /// All records in this range.
    Range(KeyRange),
}

pub(super) struct PartialCopy {
    through: u64,
    next: Vec<u8>,
    /// The copy is void once this node writes too, which could undo the pages so far.
    last_written: u64,
}

impl HistoryStore {
    /// Whether every node understands this module's pages.
    pub(crate) async fn sends_changes(&self) -> bool {
        self.progress.lock().await.marks.is_some()
    }

    pub(crate) async fn position(&self) -> Position {
        self.position_locked(&*self.progress.lock().await)
    }

    fn position_locked(&self, progress: &Progress) -> Position {
        let applied = *self.replica.applied().borrow();
        let copy = progress.copy.as_ref().filter(|copy| copy.last_written == self.buffer().last_written());
        Position {
            through: applied.max(self.buffer().imported_through()),
            copy: copy.map(|copy| (copy.through, copy.next.clone())),
        }
    }

    /// The page for a node at `position`, and its position once it has accepted that page.
    pub(crate) async fn page_for(&self, position: Position) -> io::Result<(Bytes, Position)> {
        let is_listed =
            |progress: &Progress| progress.marks.as_ref().is_some_and(|it| it.changes_after <= position.through);
        let (flushed, has_changes) = {
            let progress = self.progress.lock().await;
            (progress.flushed, is_listed(&progress))
        };
        let (store, after) = (self.clone(), position.through);
        if has_changes {
            let page = run_low_priority(move || store.page_of_changes(after, flushed)).await??;
            // The list may have been trimmed while it was read.
            let is_complete = is_listed(&*self.progress.lock().await);
            return if is_complete { Ok(page) } else { Err(io::Error::other("the list of changes was trimmed")) };
        }
        let (through, from) = position.copy.filter(|(through, _)| *through <= flushed).unwrap_or((flushed, Vec::new()));
        run_low_priority(move || store.page_of_range(after, through, from)).await?
    }

    fn page_of_changes(&self, after: u64, flushed: u64) -> io::Result<(Bytes, Position)> {
        let (Writes { ranges, records }, through) = self.changes(after, flushed)?;
        let records = records.into_iter().map(|(key, value)| (key, value.map(EntryBytes))).collect();
        let page = PAGE.encode(&Page { through, scope: Scope::Changes { after, ranges }, records });
        Ok((page.into(), Position { through, copy: None }))
    }

    fn page_of_range(&self, after: u64, through: u64, from: Vec<u8>) -> io::Result<(Bytes, Position)> {
        let records = self.scan(&from, END_KEY, usize::MAX)?;
        let to = key_after(&records).unwrap_or_else(|| END_KEY.to_vec());
        let records = records.into_iter().map(|(key, value)| (key, Some(EntryBytes(value)))).collect();
        let next = if to.as_slice() < END_KEY {
            Position { through: after, copy: Some((through, to.clone())) }
        } else {
            Position { through, copy: None }
        };
        Ok((PAGE.encode(&Page { through, scope: Scope::Range((from, to)), records }).into(), next))
    }

    /// Stores a page or a fragment of one, if any, and returns the new position. The future must not be dropped before it completes.
    pub(crate) async fn receive(self, page: Bytes) -> io::Result<Position> {
        match page.first() {
            None => {}
            Some(1) => self.import(&page).await?,
            Some(&fragments::VERSION) => {
                let whole = self.progress.lock().await.assembly.add(&page)?;
                if let Some(page) = whole {
                    self.store_page(&page).await?;
                }
            }
            Some(_) => self.store_page(&page).await?,
        }
        Ok(self.position().await)
    }

    /// Stores a page if it fits this node's position.
    async fn store_page(&self, page: &[u8]) -> io::Result<()> {
        let Page { through, scope, records } = PAGE.decode(page).map_err(corrupt)?;
        let records = records.into_iter().filter(|(key, value)| value.is_some() || !is_record_key(key));
        let records = records.map(|(key, value)| (key, value.map(|it| it.0))).collect();
        let mut progress = self.progress.lock().await;
        let position = self.position_locked(&progress);
        match scope {
            _ if through <= position.through => Ok(()),
            Scope::Changes { after, ranges } if after <= position.through => {
                self.store_changes(&mut progress, through, &Writes { ranges, records }).await
            }
            Scope::Range(range) if range.0.is_empty() || position.copy == Some((through, range.0.clone())) => {
                self.store_range(&mut progress, through, range, &Writes { ranges: Vec::new(), records }).await
            }
            Scope::Changes { .. } | Scope::Range(_) => Ok(()),
        }
    }

    /// Flushes the buffer, unless this node has meanwhile applied the entry at `through`. Returns whether a page that reaches it may be
    /// stored. Entries that are applied from here on are flushed after that page.
    async fn flush_before_page(&self, progress: &mut Progress, through: u64) -> io::Result<bool> {
        self.flush_locked(progress).await?;
        Ok(progress.flushed < through)
    }

    async fn store_changes(&self, progress: &mut Progress, through: u64, writes: &Writes) -> io::Result<()> {
        let last_written = self.buffer().last_written();
        if !self.flush_before_page(progress, through).await? {
            return Ok(());
        }
        self.write(self.ops(progress, writes)?, writes).await?;
        self.complete(progress, through, last_written).await
    }

    async fn store_range(
        &self,
        progress: &mut Progress,
        through: u64,
        (from, to): KeyRange,
        writes: &Writes,
    ) -> io::Result<()> {
        let earlier = progress.copy.take().filter(|_| !from.is_empty());
        let last_written = earlier.map_or_else(|| self.buffer().last_written(), |copy| copy.last_written);
        if !self.flush_before_page(progress, through).await? {
            return Ok(());
        }
        // A copy does not tell which sessions were deleted meanwhile.
        self.add_residue(progress, residue::everything()).await?;
        let mut next = Some(from);
        while let Some(from) = next {
            let own = run_blocking(|| self.scan_under(&Writes::default(), &from, &to, usize::MAX))?;
            next = key_after(&own).filter(|next| *next < to);
            let gone = own.into_iter().filter(|(key, _)| !writes.records.contains_key(key) && !is_record_key(key));
            let deletions = Writes { ranges: Vec::new(), records: gone.map(|(key, _)| (key, None)).collect() };
            if !deletions.is_empty() {
                self.write(self.ops(progress, &deletions)?, &deletions).await?;
            }
        }
        self.write(self.ops(progress, writes)?, writes).await?;
        if to.as_slice() < END_KEY {
            progress.copy = Some(PartialCopy { through, next: to, last_written });
            return Ok(());
        }
        self.complete(progress, through, last_written).await
    }

    /// Advances the position to `through`, unless this node has written since `last_written`.
    async fn complete(&self, progress: &mut Progress, through: u64, last_written: u64) -> io::Result<()> {
        progress.copy = None;
        // The state's lock keeps entries from being applied between the check and the change.
        let is_complete = self.replica.with_machine(|_, _| {
            let is_unchanged = self.buffer().last_written() == last_written;
            is_unchanged.then(|| self.buffer().set_imported_through(through)).is_some()
        });
        if is_complete { self.writer.commit(vec![self.start_changes_after(progress, through)?]).await } else { Ok(()) }
    }
}
