//! The ordered log of a replicated role's frames: those that every copy receives, and those that a majority has sent.
//! Each copy follows it at its own pace.

use std::collections::VecDeque;

use bytes::Bytes;
use rekindle_wire::frames::{CREDIT_BYTES, FromWorker, ToWorker};

use super::vote::{Vote, answer_of};

#[derive(Debug)]
pub(super) enum Entry {
    Input(ToWorker, Bytes),
    Agreed(Vote),
}

/// Where a new copy begins: at the instance's start, or after the last agreed checkpoint.
#[derive(Debug, Default)]
pub(super) struct Base {
    pub(super) position: u64,
    pub(super) restore: Option<(ToWorker, Bytes)>,
    /// The `adopt` frames, until a checkpoint includes their compensations.
    pub(super) adopted: Vec<(ToWorker, Bytes)>,
    /// The role's clock; 0 if it has not advanced since the start.
    pub(super) now: u64,
    /// The credit that the other copies had spent at this position and that had not been returned.
    pub(super) spent: u64,
}

#[derive(Debug, Default)]
pub(super) struct Transcript {
    pub(super) base: Base,
    /// The position of the first retained entry.
    first: u64,
    /// Each entry, with the total size of all entries before it.
    entries: VecDeque<(usize, Entry)>,
    bytes: usize,
    now: u64,
    spent: u64,
    /// Whether the session waits for a checkpoint.
    wants_checkpoint: bool,
    /// `Some` while `due` is held back: the credit that is held back with it.
    held: Option<u64>,
    is_cancelled: bool,
}

impl Transcript {
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn slot(&self, position: u64) -> Option<&(usize, Entry)> {
        self.entries.get(usize::try_from(position.checked_sub(self.first)?).ok()?)
    }

    pub(super) fn get(&self, position: u64) -> Option<&Entry> {
        self.slot(position).map(|(_, entry)| entry)
    }

    /// The journal events that a new copy repeats.
    pub(super) fn events_since_base(&self) -> usize {
        let is_event = |entry: &&Entry| match entry {
            Entry::Input(header, _) => {
                !matches!(header, ToWorker::Due { .. } | ToWorker::Credit { .. } | ToWorker::Compensate { .. })
            }
            Entry::Agreed(vote) => matches!(vote.header, FromWorker::Send { .. } | FromWorker::Output { .. }),
        };
        (self.base.position..self.end()).filter_map(|position| self.get(position)).filter(is_event).count()
    }

    /// The memory that is retained only for a copy at this position.
    pub(super) fn lag_bytes(&self, position: u64) -> usize {
        let offset = |position| self.slot(position).map_or(self.bytes, |(offset, _)| *offset);
        offset(self.base.position).saturating_sub(offset(position))
    }

    fn push(&mut self, entry: Entry) {
        let body = if let Entry::Input(_, body) = &entry { body.len() } else { 0 };
        self.entries.push_back((self.bytes, entry));
        self.bytes += size_of::<Entry>() + body;
    }

    /// Adds a frame for all copies.
    ///
    /// Running copies would see `due` at different moments, and checkpoint at different positions. It is therefore held back until they are
    /// blocked: until the next answer or, for a role that only sends, until its credit is used up.
    pub(super) fn add_input(&mut self, mut header: ToWorker, body: Bytes) {
        match (&header, &mut self.held) {
            (ToWorker::Due { .. }, _) => {
                self.wants_checkpoint = true;
                self.repeat_checkpoint_request();
            }
            (ToWorker::Credit { bytes }, Some(held)) => *held += bytes,
            (ToWorker::Credit { bytes }, None) => self.add_credit(*bytes),
            _ => {
                self.release();
                self.is_cancelled |= matches!(header, ToWorker::Stop { .. } | ToWorker::Cancel { .. });
                self.now = self.now.max(answer_of(&mut header).map_or(0, |(_, now)| now));
                self.push(Entry::Input(header, body));
            }
        }
    }

    fn add_credit(&mut self, bytes: u64) {
        if bytes > 0 {
            self.spent = self.spent.saturating_sub(bytes);
            self.push(Entry::Input(ToWorker::Credit { bytes }, Bytes::new()));
        }
    }

    /// Repeats the request for a checkpoint, because the copies did not checkpoint at the same position.
    pub(super) fn repeat_checkpoint_request(&mut self) {
        if self.wants_checkpoint {
            self.held.get_or_insert(0);
            self.release_if_out_of_credit();
        }
    }

    fn release_if_out_of_credit(&mut self) {
        if self.spent >= CREDIT_BYTES {
            self.release();
        }
    }

    /// Adds the `due` frame and the credit that were held back.
    pub(super) fn release(&mut self) {
        if let Some(credit) = self.held.take() {
            if self.wants_checkpoint {
                self.push(Entry::Input(ToWorker::Due { stop: false }, Bytes::new()));
            }
            self.add_credit(credit);
        }
    }

    /// Adds a frame on which a majority has agreed, and which used `cost` credit.
    pub(super) fn add_agreed(&mut self, vote: Vote, cost: u64) {
        self.push(Entry::Agreed(vote));
        self.spent += cost;
        self.release_if_out_of_credit();
    }

    /// New copies begin at the checkpoint that was just added. Returns false if the session ignores it.
    pub(super) fn rebase(&mut self, restore: (ToWorker, Bytes)) -> bool {
        if self.is_cancelled {
            return false;
        }
        self.base = Base {
            position: self.end(),
            restore: Some(restore),
            adopted: Vec::new(),
            now: self.now,
            spent: self.spent,
        };
        self.wants_checkpoint = false;
        self.release();
        true
    }

    /// Drops the entries that neither a new copy nor the slowest one needs.
    pub(super) fn trim(&mut self, slowest: u64) {
        while self.first < slowest.min(self.base.position) && self.entries.pop_front().is_some() {
            self.first += 1;
        }
    }
}
