//! Counts which of a session's changes have been synced to disk, and holds back the effects that depend on the others.

use std::collections::VecDeque;

use super::Change;

/// Tracks the requested and the synced changes, numbered from 1. Only a session with retention `durable` requests any,
/// so no other session ever waits.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    durable: bool,
    changes: Vec<Change>,
    asked: u64,
    synced: u64,
    /// Sizes of the messages that are not on disk yet, and their sum.
    unsynced: PendingSync<usize>,
    unsynced_bytes: usize,
}

impl ChangeTracker {
    /// For a session whose messages are on disk, or not.
    pub(crate) fn new(durable: bool) -> Self {
        ChangeTracker { durable, ..ChangeTracker::default() }
    }

    /// Asks for a change, if the session is one that is kept.
    pub(crate) fn ask(&mut self, change: impl FnOnce() -> Change) {
        if self.durable {
            self.asked += 1;
            let change = change();
            if let Change::Message { message, .. } = &change {
                self.unsynced.push(self.asked, message.size());
                self.unsynced_bytes += message.size();
            }
            self.changes.push(change);
        }
    }

    /// Bytes of the messages that are not on disk yet.
    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.unsynced_bytes
    }

    /// Number of the next change; 0 if there is none to wait for.
    pub(crate) fn next(&self) -> u64 {
        if self.durable { self.asked + 1 } else { 0 }
    }

    /// Number of the last change.
    pub(crate) fn asked(&self) -> u64 {
        self.asked
    }

    /// Changes up to this one are on disk.
    pub(crate) fn synced(&self) -> u64 {
        self.synced
    }

    /// Changes up to this one are on disk now.
    pub(crate) fn sync(&mut self, last: u64) {
        self.synced = self.synced.max(last);
        while let Some(bytes) = self.unsynced.release(self.synced) {
            self.unsynced_bytes -= bytes;
        }
    }

    /// The changes since the last call.
    pub(crate) fn take(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }
}

/// A queue of items that wait for changes to be synced to disk.
#[derive(Debug)]
pub struct PendingSync<T>(VecDeque<(u64, T)>);

impl<T> Default for PendingSync<T> {
    fn default() -> Self {
        PendingSync(VecDeque::new())
    }
}

impl<T> PendingSync<T> {
    /// Withholds a thing until the changes up to `last` are on disk.
    pub fn push(&mut self, last: u64, thing: T) {
        self.0.push_back((last, thing));
    }

    /// The next thing that need not wait any more.
    pub fn release(&mut self, synced: u64) -> Option<T> {
        self.release_if(synced, |_| true)
    }

    /// The same, if `is_ready` accepts it.
    pub(crate) fn release_if(&mut self, synced: u64, is_ready: impl FnOnce(&T) -> bool) -> Option<T> {
        self.0.pop_front_if(|(last, thing)| *last <= synced && is_ready(thing)).map(|(_, thing)| thing)
    }
}
