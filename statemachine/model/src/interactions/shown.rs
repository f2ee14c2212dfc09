//! Keeps a role's earlier published values and labels, so that a rollback can restore them.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::values::payload::Payload;

/// Beyond these limits, old values are dropped. A rollback to such a value leaves none, until the role shows one again.
const MAX_ENTRIES: usize = 256;
const MAX_BYTES: usize = 2 << 20;
const ENTRY_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    Published(Option<Payload>),
    Label(String, Option<String>),
}

/// The value that a role has replaced at a position of its journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    role: RoleId,
    position: u64,
    before: Value,
}

impl Entry {
    fn is_of_same_value(&self, other: &Entry) -> bool {
        match (&self.before, &other.before) {
            (Value::Published(_), Value::Published(_)) => self.role == other.role,
            (Value::Label(own, _), Value::Label(its, _)) => own == its,
            _ => false,
        }
    }
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overwritten(Vec<Entry>);

impl Overwritten {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn bytes(&self) -> usize {
        let size = |entry: &Entry| match &entry.before {
            Value::Published(value) => value.as_ref().map_or(0, Payload::size),
            Value::Label(key, value) => key.len() + value.as_ref().map_or(0, String::len),
        };
        self.0.iter().map(|entry| ENTRY_BYTES + size(entry)).sum()
    }

    pub fn note(&mut self, role: RoleId, position: u64, before: Value) {
        let entry = Entry { role, position, before };
        let last = self.0.iter().rfind(|it| it.is_of_same_value(&entry));
        if last.is_some_and(|last| (last.role, last.position) == (role, position)) {
            return;
        }
        self.0.push(entry);
        // The first entry has the value at the checkpoint, which most rollbacks need. The second and the third are merged.
        while self.0.len() > MAX_ENTRIES || self.bytes() > MAX_BYTES {
            let Some(newest) = self.0.last() else { return };
            let mut same = (0..self.0.len()).filter(|at| self.0[*at].is_of_same_value(newest)).skip(1);
            let Some((second, third)) = same.next().zip(same.next()) else { return };
            match &mut self.0[third].before {
                Value::Published(value) => *value = None,
                Value::Label(_, value) => *value = None,
            }
            self.0.remove(second);
        }
    }

    /// Undoes the role's changes after a position. Returns the values to restore, in that order.
    pub fn revert(&mut self, role: RoleId, position: u64) -> Vec<Value> {
        let mut values = Vec::new();
        while let Some(at) = self.0.iter().rposition(|it| it.role == role && it.position > position) {
            let entry = self.0.remove(at);
            // Another role has set the label since, and its value stays.
            match self.0[at..].iter_mut().find(|later| later.is_of_same_value(&entry)) {
                Some(later) => later.before = entry.before,
                None => values.push(entry.before),
            }
        }
        values
    }

    /// Removes and returns the entries that no rollback needs, now that the role has a stable checkpoint at this position.
    #[must_use]
    pub fn pass(&mut self, role: RoleId, position: u64) -> Overwritten {
        let mut passed = Vec::new();
        let mut stable: Vec<Entry> = Vec::new();
        for at in (0..self.0.len()).rev() {
            let entry = &self.0[at];
            if stable.iter().any(|later| later.is_of_same_value(entry)) {
                passed.push(self.0.remove(at));
            } else if entry.role == role && entry.position <= position {
                stable.push(self.0.remove(at));
            }
        }
        Overwritten(passed.into_iter().rev().chain(stable).collect())
    }

    /// Adds the entries of later changes.
    pub fn append(&mut self, later: Overwritten) {
        for Entry { role, position, before } in later.0 {
            self.note(role, position, before);
        }
    }
}
