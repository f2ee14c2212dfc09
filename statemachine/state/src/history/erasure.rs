//! Erases the data of finished sessions by replacing them with tombstones, and records which blob stores may hold the cluster's data.
//!
//! A tombstone is a session's index entry and a summary without its values. It expires when the session would have, so that a retried start
//! does not run again. Removing the values from files is left to each node, and to the blob store's garbage collection.

use std::collections::BTreeMap;

use rekindle_model::command::{Erasure, Tombstone};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::StoreId;
use rekindle_model::reply::Refusal;
use rekindle_model::session::flow::Flow;
use rekindle_model::session::provenance::ERASED_LABEL;
use rekindle_model::session::summary::Summary;
use rekindle_model::values::blobs::{IdHash, UsedStore};

use super::History;
use super::records::{Finished, Kind, decode, encode, id_key, summary_key};

impl History {
    /// The index of the last entry that erased sessions, or 0.
    pub fn last_erasure(&self) -> u64 {
        self.stored.as_ref().map_or(0, |index| index.last_erasure)
    }

    /// The blob stores to which the cluster is known to have written.
    pub fn used_stores(&self) -> BTreeMap<StoreId, UsedStore> {
        self.stored.as_ref().map_or_default(|index| index.used_stores.clone())
    }

    /// A store's last sweep stays on record when another agent reports the store.
    pub fn record_store(&mut self, id: StoreId, store: Option<&UsedStore>) {
        let Some(index) = &mut self.stored else { return };
        let swept = index.used_stores.remove(&id).map_or(0, |known| known.swept);
        index.used_stores.extend(store.map(|it| (id, UsedStore { url: it.url.clone(), swept: swept.max(it.swept) })));
    }

    /// The session or tombstone whose id has this hash. `get` reads the store.
    pub fn holder<V: AsRef<[u8]>>(&self, hash: &IdHash, get: impl FnOnce(&[u8]) -> Option<V>) -> Option<Finished> {
        self.by_hash(hash).or_else(|| decode::<Finished>(get(&id_key(hash))?.as_ref()).ok())
    }

    /// Skips the sessions that have gone since the leader read them.
    pub fn erase(&mut self, erasure: &Erasure, entry: u64, effects: &mut Vec<Effect>) -> Result<(), Refusal> {
        let index = self.stored.as_mut().filter(|index| erasure.ids().all(|hash| index.knows(&hash)));
        index.ok_or(Refusal::StaleLookup)?.last_erasure = entry;
        for Tombstone { hash, generation, summary } in &erasure.sessions {
            let Some(finished) = self.by_hash(hash).filter(|it| it.generation == *generation) else { continue };
            let (Kind::App { app, .. } | Kind::Archived { app, .. }) = finished.kind else { continue };
            let key = summary_key(*generation);
            let bytes = (key.len() + summary.len()) as u64;
            let put = HistoryWrite::Put { key, value: summary.clone() };
            effects.extend(finished.deletions().into_iter().chain([put]).map(Effect::History));
            self.bytes = self.bytes.saturating_sub(finished.bytes) + bytes;
            self.memory.remove(hash);
            self.index(Finished { bytes, kind: Kind::Erased { app }, ..finished }, effects);
            if let Some(index) = &mut self.stored {
                index.borrowed_blobs.remove(generation);
            }
        }
        if let Some(others) = &erasure.others {
            self.move_to_segment(others, true, effects);
        }
        Ok(())
    }
}

/// What remains of this finished session.
pub fn tombstone(whole: &Summary, finished: &Finished) -> Tombstone {
    let summary = Summary {
        id: whole.id.clone(),
        generation: whole.generation,
        app: whole.app.clone(),
        revision: whole.revision,
        status: whole.status,
        reason: "erased".to_owned(),
        started: whole.started,
        finished: whole.finished,
        labels: BTreeMap::from([(ERASED_LABEL.to_owned(), "true".to_owned())]),
        inherited_labels: <_>::default(),
        has_children: whole.has_children,
        agent: None,
        workflow: whole.workflow.clone(),
        flow: Flow::default(),
        orphans: 0,
        resolutions: Vec::new(),
        provenance: whole.provenance.clone(),
        erased_blobs: whole.erased_blobs.clone(),
        erased_at: whole.erased_at,
        versions: BTreeMap::new(),
    };
    Tombstone { hash: finished.hash, generation: finished.generation, summary: encode(&summary) }
}
