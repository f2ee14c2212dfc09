//! Defines how deployment-file sessions (up to 0.8.0) stored checkpoints, inline if small and otherwise as the name of a blob, and the
//! saved roles from which another session can continue. The blob store and backups also use its `Blob` type.
//!
//! Invariant: a blob name is used once. A blob never changes, and one that may be deleted is never needed again.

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

/// The location and checksum of a large checkpoint.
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
    /// The form in which the worker provided it, and gets it back.
    pub content: Content,
}

/// The name of a role's blob. Names sort in the order in which the log learns of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobName {
    /// The process that saved it.
    pub incarnation: Incarnation,
    /// Numbers that process's blobs from 1.
    pub number: u64,
    /// The role's position.
    pub position: u64,
}

/// A role's state on a stable line with no message in transit. Together, the saved roles are enough to continue in this
/// session or in another one of the same protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRole {
    /// Its position, state and message counts.
    pub base: Base,
    /// Its checkpoint at that position, if it has one.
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

/// The form in which a worker provides its state.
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

    /// The bytes that it takes in the log.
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
    fn blob_names_round_trip_as_text() {
        assert_eq!(name(3, 1, 40).to_string(), "3-1-40");
        assert_eq!("3-1-40".parse(), Ok(name(3, 1, 40)));
        for text in ["", "3-1", "3-1-40-2", "3--40", "3-1-40.part", "a-b-c"] {
            assert_eq!(text.parse::<BlobName>(), Err(()), "{text}");
        }
    }
}
