//! The identity and the progress of this agent's disk store, which it reports to the cluster.
//!
//! Under `durable`, a starting agent reports how far its roles got according to its disk. If the Raft log records later
//! positions, the disk is an older copy and is discarded. A copy that lacks only unreported events is accepted: peers
//! resend what is missing and roll back where needed. If such a peer loses its own disk first, both disks count as
//! lost.
//!
//! A moving role belongs to its old disk until the new agent has synced its events and messages and acknowledged the
//! restart.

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
