//! A worker's saved state as the log has it: the state itself if it is small, else the name of the blob that holds it. And a
//! role with such a state, for another session to go on from.
//!
//! Invariant: a name is given once. What is written under it never changes, and what may be deleted is never needed again.

use std::fmt;

use rekindle_protocol::history::Base;
use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, StoreId};

/// A worker's state at a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SavedState {
    /// JSON text.
    Inline(Vec<u8>),
    /// In a blob store.
    Blob(Blob),
}

/// Where a large state is, and what proves that it is whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// The store that it was written to; other agents may use another one.
    pub store: StoreId,
    /// Its name among those of its role.
    pub name: BlobName,
    /// Its size.
    pub bytes: u64,
    /// BLAKE3 of its bytes.
    pub hash: [u8; 32],
    /// How the worker gave it, and gets it back.
    pub content: Content,
}

/// Names of a role's blobs are in the order in which the log hears of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobName {
    /// The process that saved it.
    pub incarnation: Incarnation,
    /// Which one of that process, from 1.
    pub number: u64,
    /// Where the role stood.
    pub position: u64,
}

/// A role where it stands on a stable line, of which nothing is in transit: with all the others enough to go on from, in this
/// session or in another one of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRole {
    /// Where.
    pub base: Base,
    /// What it saved there, if it saves anything.
    pub state: Option<SavedState>,
}

/// A step that a role began after its checkpoint on the stable line. A session that starts there must not repeat it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStep {
    /// The step's key.
    pub key: String,
    /// Its result as JSON text; `None` if the outcome is unknown.
    pub result: Option<Vec<u8>>,
}

/// How a worker gives its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// As a value in a line.
    Json,
    /// As a file.
    File,
}

impl SavedState {
    /// Its size, wherever it is.
    pub fn bytes(&self) -> u64 {
        match self {
            SavedState::Inline(data) => data.len() as u64,
            SavedState::Blob(blob) => blob.bytes,
        }
    }

    /// What it takes of the log.
    pub(crate) fn inline_bytes(&self) -> usize {
        match self {
            SavedState::Inline(data) => data.len(),
            SavedState::Blob(_) => 0,
        }
    }

    /// Its blob, if it has one.
    pub(crate) fn blob(&self) -> Option<&Blob> {
        match self {
            SavedState::Inline(_) => None,
            SavedState::Blob(blob) => Some(blob),
        }
    }
}

impl From<Vec<u8>> for SavedState {
    fn from(data: Vec<u8>) -> Self {
        SavedState::Inline(data)
    }
}

impl SavedRole {
    /// The blob of its state, if that has one.
    pub fn blob(&self) -> Option<&Blob> {
        self.state.as_ref()?.blob()
    }
}

impl BlobName {
    /// The name of the checkpoint from which a role starts, at this position. No process saved it: the client that
    /// starts the session stores it once the session has a generation.
    pub fn initial(position: u64) -> Self {
        BlobName { incarnation: Incarnation(0), number: 1, position }
    }

    /// Whether this names the checkpoint from which a role starts.
    pub fn is_initial(&self) -> bool {
        *self == Self::initial(self.position)
    }

    /// Whether nothing can refer to the blob of this name any more, now that the role's process is `incarnation`, its stable
    /// line is at `stable`, and the log refers to just `known`.
    pub fn is_garbage(&self, incarnation: Incarnation, stable: u64, known: &[BlobName]) -> bool {
        // The log hears of blobs in the order of their names, and of none whose process was replaced.
        let decided = self.incarnation < incarnation || known.iter().any(|known| self < known);
        self.position < stable || (decided && !known.contains(self))
    }
}

impl fmt::Display for BlobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.incarnation, self.number, self.position)
    }
}

impl std::str::FromStr for BlobName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers: Result<Vec<u64>, _> = text.split('-').map(str::parse).collect();
        match numbers.map_err(|_| ())?.as_slice() {
            &[incarnation, number, position] => {
                Ok(BlobName { incarnation: Incarnation(incarnation), number, position })
            }
            _ => Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(incarnation: u64, number: u64, position: u64) -> BlobName {
        BlobName { incarnation: Incarnation(incarnation), number, position }
    }

    #[test]
    fn names_are_read_as_they_are_written() {
        assert_eq!(name(3, 1, 40).to_string(), "3-1-40");
        assert_eq!("3-1-40".parse(), Ok(name(3, 1, 40)));
        for text in ["", "3-1", "3-1-40-2", "3--40", "3-1-40.part", "a-b-c"] {
            assert_eq!(text.parse::<BlobName>(), Err(()), "{text}");
        }
    }

    #[test]
    fn garbage_is_what_the_log_can_refer_to_no_more() {
        let known = [name(2, 5, 40), name(3, 2, 60)];
        let garbage = |name: BlobName| name.is_garbage(Incarnation(3), 30, &known);
        assert!(!garbage(known[0]) && !garbage(known[1]));
        assert!(!garbage(name(3, 3, 70)), "the log may hear of it yet");
        assert!(garbage(name(3, 1, 50)), "the log has heard of a later one: it was refused, or thinned out");
        assert!(garbage(name(2, 6, 50)), "undone with its process");
        assert!(garbage(name(3, 3, 20)), "the stable line has passed it");
    }
}
