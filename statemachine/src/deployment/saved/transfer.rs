//! Requests to an agent's blob store: saving a checkpoint, and deleting obsolete ones.

use std::path::PathBuf;
use std::sync::Arc;

use crate::deployment::saved::BlobName;
use crate::ids::Incarnation;

/// The checkpoint data to save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// JSON text.
    Json(Arc<str>),
    /// A file of the worker.
    File(PathBuf),
}

/// Why a checkpoint was not saved to the blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaveError {
    /// The worker's data is unacceptable.
    Refused(String),
    /// The store failed; a later attempt may succeed.
    Failed(String),
}

/// Which of a role's blobs are still needed, according to a directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobCleanup {
    /// The role's current incarnation.
    pub incarnation: Incarnation,
    /// The role's position on the stable line.
    pub stable: u64,
    /// The blobs that the replicated state refers to.
    pub known: Vec<BlobName>,
}
