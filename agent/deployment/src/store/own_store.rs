//! This agent's store, as reported to the cluster.

use rekindle_proto::convert::disk;
use rekindle_proto::v1;
use rekindle_statemachine::ids::StoreId;

use crate::store::writer::Store;

/// With more roles no positions are reported, and the cluster assumes that the disk is complete.
const MAX_REPORTED_ROLES: usize = 20_000;

#[derive(Debug)]
pub struct OwnStore {
    store: Option<Store>,
    id: StoreId,
}

impl OwnStore {
    pub fn new(store: Option<Store>) -> Self {
        let id = store.as_ref().map_or(StoreId::NONE, Store::id);
        OwnStore { store, id }
    }

    pub fn id(&self) -> StoreId {
        self.id
    }

    /// The progress of each role according to the data on disk.
    pub async fn reached(&self) -> Option<v1::OnDisk> {
        // A failed store stops the agent anyway.
        let reached = self.store.as_ref()?.reached().await.ok()?;
        (reached.len() <= MAX_REPORTED_ROLES).then(|| disk::to_wire(reached))
    }

    /// Discards the store's content, which gives it a new id.
    pub async fn start_over(&mut self) {
        let Some(store) = &self.store else { return };
        // A failed store stops the agent anyway.
        if let Ok(id) = store.start_over().await {
            self.id = id;
        }
    }
}
