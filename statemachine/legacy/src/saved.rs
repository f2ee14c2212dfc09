//! Defines how deployment-file sessions (up to 0.8.0) stored checkpoints, inline if small and otherwise as the name of a blob, and the
//! saved roles from which another session can continue.

use rekindle_model::values::checkpoint_files::Blob;
use rekindle_protocol::history::Base;
use serde::{Deserialize, Serialize};

/// A worker's state at a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SavedState {
    /// JSON text.
    Inline(Vec<u8>),
    /// In a blob store.
    Blob(Blob),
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
