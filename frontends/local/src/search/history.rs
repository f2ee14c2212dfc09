//! Lists a role's events or requests in a test run, from which crash and cancellation points are chosen. It omits what a replay repeats.

use std::ops::Deref;

#[derive(Default)]
pub(super) struct History {
    entries: Vec<String>,
    /// The first entry that a replay may repeat.
    checkpoint: usize,
    /// The entries that the current replay has yet to repeat.
    unrepeated: Vec<String>,
}

impl History {
    pub(super) fn push(&mut self, entry: String) {
        if let Some(at) = self.unrepeated.iter().position(|earlier| *earlier == entry) {
            self.unrepeated.remove(at);
        } else {
            self.unrepeated.clear();
            self.entries.push(entry);
        }
    }

    pub(super) fn note_checkpoint(&mut self) {
        self.checkpoint = self.entries.len();
    }

    pub(super) fn is_replaying(&self) -> bool {
        !self.unrepeated.is_empty()
    }

    pub(super) fn since_checkpoint(&self) -> &[String] {
        &self.entries[self.checkpoint..]
    }

    pub(super) fn begin_replay(&mut self) {
        self.unrepeated = self.since_checkpoint().to_vec();
    }
}

impl Deref for History {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.entries
    }
}
