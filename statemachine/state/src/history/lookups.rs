//! Defines what the leader reads from the store of finished sessions before it proposes a command. The answers travel in the entry, so that
//! applying it reads no disk and is the same on every node.
//!
//! The state keeps only the changes that an entry in flight could have missed, and lays them over those answers. An
//! entry whose answers are too old, as just after an election, has no effect, and the client retries.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::values::blobs::IdHash;
use serde::{Deserialize, Serialize};

use super::records::{EXPIRIES_END, EXPIRY_BATCH_SIZE, Finished, expiry_key, id_key, split_expiry_key};

/// Read access to the index in a node's history store, which must be at least as recent as the state that a [`Query`] was made from.
pub trait Store {
    type Error;

    /// The decoded record with this key.
    fn finished(&self, key: &[u8]) -> Result<Option<Finished>, Self::Error>;
    /// The first `limit` keys in `from..to`.
    fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, Self::Error>;
}

/// The answers to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookups {
    /// The store had at least this many changes of the index.
    pub sequence: u64,
    /// The state may drop this many changes, because every lookup that is still on its way to the log has seen them.
    pub release: u64,
    pub found: BTreeMap<IdHash, Option<Finished>>,
    pub(crate) expiries: Option<Expiries>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expiries {
    pub due: Vec<(u64, IdHash)>,
    /// When the first of the other stored sessions expires.
    pub(crate) next_second: Option<u64>,
}

/// What one command needs from the store.
#[derive(Debug)]
pub struct Query {
    pub sequence: u64,
    pub ids: Vec<IdHash>,
    pub(crate) expiries_from_second: Option<u64>,
    /// How far the stored expiry times are behind the time of applications.
    pub lag_ms: u64,
}

impl Query {
    /// The number of changes of the index that the state had applied.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// An upper bound for the number of reads that [`Query::run`] makes.
    pub fn reads(&self) -> usize {
        self.ids.len() + self.expiries_from_second.map_or(0, |_| 1 + EXPIRY_BATCH_SIZE)
    }

    /// Reads the store. `release` is the lowest [sequence](Query::sequence) of all queries whose entries are not applied yet.
    pub fn run<S: Store>(self, store: &S, now: EntryTime, release: u64) -> Result<Lookups, S::Error> {
        let now = EntryTime(now.0.saturating_sub(self.lag_ms));
        let expiries = self.expiries_from_second.map(|second| expiries(store, second, now)).transpose()?;
        let expiring = expiries.iter().flat_map(|it| &it.due).map(|(_, hash)| *hash);
        let found = self.ids.into_iter().chain(expiring).map(|hash| Ok((hash, store.finished(&id_key(&hash))?)));
        Ok(Lookups { sequence: self.sequence, release, found: found.collect::<Result<_, _>>()?, expiries })
    }
}

fn expiries<S: Store>(store: &S, from_second: u64, now: EntryTime) -> Result<Expiries, S::Error> {
    let keys = store.keys(&expiry_key(from_second, &IdHash::default()), &EXPIRIES_END, EXPIRY_BATCH_SIZE + 1)?;
    let mut due: Vec<_> = keys.iter().filter_map(|key| split_expiry_key(key)).collect();
    let count = due.partition_point(|(second, _)| *second <= now.0 / 1_000).min(EXPIRY_BATCH_SIZE);
    let next_second = due.get(count).map(|(second, _)| *second);
    due.truncate(count);
    Ok(Expiries { due, next_second })
}
