//! The blob store that all agents share, and each agent's pending operations on it.

use std::collections::{BTreeMap, VecDeque};

use rekindle_deployment_core::{BlobCleanup, SaveError, Source};
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::StoreId;
use rekindle_statemachine::saved::{Blob, BlobName, Content};

use super::invariants::broken;

#[derive(Debug, Default)]
pub(super) struct BlobStore {
    there: BTreeMap<(RoleId, BlobName), String>,
    /// Lost blobs, until an operator recovers them.
    gone: BTreeMap<(RoleId, BlobName), String>,
    /// The peak number of blobs.
    pub(super) most: usize,
    /// How often a process found its checkpoint missing.
    pub(super) missed: usize,
}

/// An agent's pending blob operations. They are lost with the agent.
#[derive(Debug, Default)]
pub(super) struct PendingBlobWork {
    pub(super) to_write: VecDeque<(RoleId, BlobName, Source)>,
    pub(super) to_tell: VecDeque<(RoleId, BlobName, Result<Blob, SaveError>)>,
    pub(super) to_tidy: VecDeque<(RoleId, BlobCleanup)>,
}

impl BlobStore {
    pub(super) fn write(&mut self, role: RoleId, name: BlobName, source: &Source) -> Result<Blob, SaveError> {
        let Source::Json(text) = source else {
            return Err(SaveError::Refused("a file that is not there".to_owned()));
        };
        if self.there.insert((role, name), text.to_string()).is_some() {
            broken("blobs", format!("{name} of {role:?} is written twice"));
        }
        self.most = self.most.max(self.there.len());
        Ok(Blob { store: StoreId(1), name, bytes: text.len() as u64, hash: [0; 32], content: Content::Json })
    }

    /// Reads a blob; `None` if it is lost. Reading one that was garbage-collected is a violation.
    pub(super) fn read(&mut self, role: RoleId, blob: &Blob) -> Option<String> {
        let found = self.there.get(&(role, blob.name)).cloned();
        if found.is_none() {
            if !self.gone.contains_key(&(role, blob.name)) {
                broken("blobs", format!("{} of {role:?} was deleted while it was still needed", blob.name));
            }
            self.missed += 1;
        }
        found
    }

    pub(super) fn blob_cleanup(&mut self, role: RoleId, blob_cleanup: &BlobCleanup) {
        let garbage =
            |name: &BlobName| name.is_garbage(blob_cleanup.incarnation, blob_cleanup.stable, &blob_cleanup.known);
        self.there.retain(|(whose, name), _| *whose != role || !garbage(name));
    }

    /// Loses one blob. Returns whether there was any.
    pub(super) fn lose(&mut self, number: usize) -> bool {
        let Some(key) = self.there.keys().nth(number % self.there.len().max(1)).copied() else { return false };
        self.gone.extend(self.there.remove_entry(&key));
        true
    }

    /// Restores the lost blobs, as an operator would.
    pub(super) fn find(&mut self) {
        self.there.append(&mut self.gone);
    }
}
