//! The index of finished sessions at feature level 5, which is part of the state and takes about 60 bytes per session. At level 6
//! it only shrinks, as its entries move to the store.

use rekindle_model::shared::{Shared, SharedMap};
use rekindle_model::values::blobs::IdHash;
use serde::{Deserialize, Serialize};

use super::records::{EXPIRY_BATCH_SIZE, Finished};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryIndex {
    /// Sharded by the first two bytes of the id's hash; each shard is sorted.
    shards: SharedMap<[u8; 2], Shared<Vec<Finished>>>,
    /// Batches of id hashes, by the second in which they expire.
    expiry: SharedMap<(u64, u32), Shared<Vec<IdHash>>>,
}

impl MemoryIndex {
    pub fn get(&self, hash: &IdHash) -> Option<Finished> {
        let shard = self.shards.get(&[hash[0], hash[1]])?;
        shard.binary_search_by_key(hash, |finished| finished.hash).ok().map(|at| shard[at])
    }

    pub fn iter(&self) -> impl Iterator<Item = &Finished> {
        self.shards.values().flat_map(|shard| shard.iter())
    }

    pub(super) fn first_expiry_second(&self) -> Option<u64> {
        self.expiry.keys().next().map(|(second, _)| *second)
    }

    pub fn insert(&mut self, finished: Finished) {
        let Finished { hash, expires_second: second, .. } = finished;
        if let Some(shard) = self.shards.get_mut(&[hash[0], hash[1]]) {
            let shard = shard.to_mut();
            shard.reserve_exact(1);
            shard.insert(shard.partition_point(|other| other.hash < hash), finished);
        } else {
            self.shards.insert([hash[0], hash[1]], Shared::new(vec![finished]));
        }
        let batches = self.expiry.iter_from(&(second, 0)).take_while(|((its, _), _)| *its == second);
        let last = batches.last().map(|((_, number), batch)| (*number, batch.len() >= EXPIRY_BATCH_SIZE));
        let key = (second, last.map_or(0, |(number, is_full)| number + u32::from(is_full)));
        match self.expiry.get_mut(&key) {
            Some(batch) => batch.to_mut().push(hash),
            None => drop(self.expiry.insert(key, Shared::new(vec![hash]))),
        }
    }

    pub fn remove(&mut self, hash: &IdHash) -> Option<Finished> {
        let shard = self.shards.get_mut(&[hash[0], hash[1]])?.to_mut();
        let finished = shard.remove(shard.binary_search_by_key(hash, |finished| finished.hash).ok()?);
        if shard.is_empty() {
            self.shards.remove(&[hash[0], hash[1]]);
        }
        Some(finished)
    }

    /// Removes batches of the sessions that expire by `last_second`, earliest first, until they had `limit` ids.
    pub(super) fn take_earliest(&mut self, last_second: u64, mut limit: usize) -> Vec<Finished> {
        let mut taken = Vec::new();
        while limit > 0
            && self.first_expiry_second().is_some_and(|first| first <= last_second)
            && let Some(((second, _), batch)) = self.expiry.pop_first()
        {
            limit = limit.saturating_sub(batch.len());
            for hash in batch.iter() {
                // The id may have been deleted and used again.
                if self.get(hash).is_some_and(|finished| finished.expires_second == second) {
                    taken.extend(self.remove(hash));
                }
            }
        }
        taken
    }
}
