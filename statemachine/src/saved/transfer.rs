//! Requests to an agent's blob store: saving a checkpoint, and deleting obsolete ones.

use std::path::PathBuf;
use std::sync::Arc;

use super::BlobName;
use crate::ids::Incarnation;

/// What is to be saved.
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
    /// What the worker gave cannot be taken.
    Refused(String),
    /// The store cannot take it now.
    Failed(String),
}

/// Which of a role's blobs are still needed, according to an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobCleanup {
    /// The process that the role is.
    pub incarnation: Incarnation,
    /// Its place on the stable line.
    pub stable: u64,
    /// Those that the cluster refers to.
    pub known: Vec<BlobName>,
}
