//! Finished sessions. Their records are on each node's disk; the state holds about 60 bytes for each, which is enough to refuse an id
//! that has run and to expire the record.
//!
//! Keys in the store
//! * `0, !generation`: the [`Summary`], so that a scan lists the newest first;
//! * `1, generation`: the [`Details`];
//! * `1, generation, role, last number`: a chunk of [`Outputs`], also of an unfinished session;
//! * `1, generation, 255`: from level 6 on, the journals since the last checkpoints, as a [`Saved`];
//! * `2, hash of the id`: a session of a deployment file, as a snapshot that holds only that session.
//!
//! When a session finishes, every node writes its record and drops its journals. The state keeps a hash of the id, the generation, the
//! size and the expiry time. A follower that needs a snapshot receives the leader's records first.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Apps;
use super::command::{AppEffect, HistoryWrite};
use super::payload::Payload;
use super::saved::Saved;
use super::session::Outputs;
use super::summary::{Details, Summary};
use super::workflows::qualified;
use crate::bytes::{self, DecodeError};
use crate::ids::{EntryTime, Generation, SessionId};
use crate::shared::{Shared, SharedMap};

/// The format version of the values in the store, other than snapshots.
const VERSION: u8 = 1;
/// The maximum number of sessions that one entry expires.
const EXPIRY_BATCH_SIZE: usize = 256;
const SUMMARIES: u8 = 0;
const DETAILS: u8 = 1;
const SNAPSHOTS: u8 = 2;
const JOURNALS: [u8; 1] = [u8::MAX];

type IdHash = [u8; 16];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// Sharded by the first two bytes of the id's hash; each shard is sorted.
    shards: SharedMap<[u8; 2], Shared<Vec<Finished>>>,
    /// Batches of id hashes, by the second in which they expire.
    expiry: SharedMap<(u64, u32), Shared<Vec<IdHash>>>,
    count: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    hash: IdHash,
    pub generation: Generation,
    expires_second: u64,
    bytes: u64,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// `app` is a hash of the app's name, with that of the workflow; `spilled` says whether it has chunks of outputs.
    App { app: [u8; 4], spilled: bool },
    /// A session of a deployment file. `outcome` is its `Outcome` as a number.
    Deployment { outcome: u8 },
}

pub(super) fn app_hash(name: &str) -> [u8; 4] {
    prefix(name)
}

pub(super) fn id_hash(id: &SessionId) -> IdHash {
    prefix(&id.0)
}

fn prefix<const N: usize>(text: &str) -> [u8; N] {
    let hash = blake3::hash(text.as_bytes());
    std::array::from_fn(|at| hash.as_bytes()[at])
}

impl History {
    pub fn get(&self, id: &SessionId) -> Option<&Finished> {
        self.by_hash(&prefix(&id.0))
    }

    pub(super) fn by_hash(&self, hash: &IdHash) -> Option<&Finished> {
        let shard = self.shards.get(&[hash[0], hash[1]])?;
        shard.binary_search_by_key(hash, |finished| finished.hash).ok().map(|at| &shard[at])
    }

    /// The subset of `sessions` that the history retains. The store cannot answer this: it may still have the records of a deleted session.
    pub fn among(&self, sessions: &BTreeSet<Generation>) -> BTreeSet<Generation> {
        if sessions.is_empty() {
            return BTreeSet::new();
        }
        let all = self.shards.values().flat_map(|shard| shard.iter());
        all.map(|finished| finished.generation).filter(|generation| sessions.contains(generation)).collect()
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// The size of the finished sessions' records.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn next_expiry(&self) -> Option<EntryTime> {
        self.expiry.keys().next().map(|(second, _)| EntryTime(second.saturating_mul(1_000)))
    }

    /// Stores a session of an app.
    pub(super) fn add(
        &mut self,
        (summary, details, journals): (&Summary, &Details, Option<&Saved>),
        spilled_bytes: u64,
        expires: EntryTime,
        effects: &mut Vec<AppEffect>,
    ) {
        let generation = summary.generation;
        let mut records = vec![(summary_key(generation), encode(summary)), (details_key(generation), encode(details))];
        records.extend(journals.map(|saved| (journals_key(generation), encode(saved))));
        let bytes = spilled_bytes + records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        effects.extend(records.into_iter().map(|(key, value)| AppEffect::History(HistoryWrite::Put { key, value })));
        let kind = Kind::App {
            app: app_hash(&qualified(&summary.app, &summary.extension.workflow)),
            spilled: spilled_bytes > 0,
        };
        self.insert(&summary.id, generation, kind, bytes, expires);
    }

    /// Stores a session of a deployment file.
    pub(crate) fn add_snapshot(
        &mut self,
        (id, generation, outcome): (&SessionId, Generation, u8),
        value: Vec<u8>,
        expires: EntryTime,
        effects: &mut Vec<AppEffect>,
    ) {
        self.insert(id, generation, Kind::Deployment { outcome }, value.len() as u64, expires);
        effects.push(AppEffect::History(HistoryWrite::Put { key: snapshot_key(id), value }));
    }

    fn insert(&mut self, id: &SessionId, generation: Generation, kind: Kind, bytes: u64, expires: EntryTime) {
        let (hash, second): (IdHash, _) = (prefix(&id.0), expires.0.div_ceil(1_000));
        let finished = Finished { hash, generation, expires_second: second, bytes, kind };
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
        self.count += 1;
        self.bytes += bytes;
    }

    pub(crate) fn delete(&mut self, id: &SessionId, effects: &mut Vec<AppEffect>) {
        self.remove(&prefix(&id.0), effects);
    }

    fn remove(&mut self, hash: &IdHash, effects: &mut Vec<AppEffect>) {
        let Some(shard) = self.shards.get_mut(&[hash[0], hash[1]]).map(Shared::to_mut) else { return };
        let Ok(at) = shard.binary_search_by_key(hash, |finished| finished.hash) else { return };
        let finished = shard.remove(at);
        if shard.is_empty() {
            self.shards.remove(&[hash[0], hash[1]]);
        }
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(finished.bytes);
        effects.extend(finished.deletions().into_iter().map(AppEffect::History));
    }

    pub(super) fn expire(&mut self, now: EntryTime, effects: &mut Vec<AppEffect>) {
        let mut left = EXPIRY_BATCH_SIZE;
        while left > 0
            && self.next_expiry().is_some_and(|next| next <= now)
            && let Some(((second, _), batch)) = self.expiry.pop_first()
        {
            left = left.saturating_sub(batch.len());
            for hash in batch.iter() {
                // The id may have been deleted and used again.
                if self.by_hash(hash).is_some_and(|finished| finished.expires_second == second) {
                    self.remove(hash, effects);
                }
            }
        }
    }

    pub(super) fn obsolete_in(&self, later: &History) -> impl Iterator<Item = HistoryWrite> {
        let is_kept = |old: &Finished| match (old.kind, later.by_hash(&old.hash)) {
            // A later session of the same id has overwritten the record.
            (Kind::Deployment { .. }, Some(Finished { kind: Kind::Deployment { .. }, .. })) => true,
            (_, new) => new.is_some_and(|new| new.generation == old.generation),
        };
        let all = self.shards.values().flat_map(|shard| shard.iter());
        all.filter(move |old| !is_kept(old)).flat_map(Finished::deletions)
    }
}

impl Finished {
    fn deletions(&self) -> Vec<HistoryWrite> {
        let summary = || HistoryWrite::Delete { key: summary_key(self.generation) };
        match self.kind {
            Kind::Deployment { .. } => vec![HistoryWrite::Delete { key: [&[SNAPSHOTS], &self.hash[..]].concat() }],
            // Range tombstones slow every read, so they are used only where the keys are not known.
            Kind::App { spilled: true, .. } => vec![summary(), delete_details(self.generation)],
            Kind::App { .. } => {
                let others = [details_key, journals_key].map(|key| HistoryWrite::Delete { key: key(self.generation) });
                [summary()].into_iter().chain(others).collect()
            }
        }
    }
}

/// Deletes a session's details and outputs.
pub(super) fn delete_details(generation: Generation) -> HistoryWrite {
    let (from, to) = (details_key(generation), details_key(Generation(generation.0.saturating_add(1))));
    HistoryWrite::DeleteRange { from, to }
}

pub fn summary_key(generation: Generation) -> Vec<u8> {
    [&[SUMMARIES][..], &(!generation.0).to_be_bytes()].concat()
}

/// The session whose summary has this key, if it is the key of a summary.
pub fn summary_generation(key: &[u8]) -> Option<Generation> {
    Some(Generation(!u64::from_be_bytes(key.strip_prefix(&[SUMMARIES])?.try_into().ok()?)))
}

/// The key after the last summary.
pub const SUMMARIES_END: [u8; 1] = [SUMMARIES + 1];

pub fn details_key(generation: Generation) -> Vec<u8> {
    [&[DETAILS][..], &generation.0.to_be_bytes()].concat()
}

pub fn journals_key(generation: Generation) -> Vec<u8> {
    [&details_key(generation)[..], &JOURNALS].concat()
}

/// The key of a chunk of outputs. It ends with the chunk's last number, so a scan from any output's number finds that output's chunk first.
pub fn outputs_key(generation: Generation, role: RoleId, last: u64) -> Vec<u8> {
    [&details_key(generation)[..], &role.0.to_be_bytes(), &last.to_be_bytes()].concat()
}

pub fn snapshot_key(id: &SessionId) -> Vec<u8> {
    [&[SNAPSHOTS][..], &prefix::<16>(&id.0)].concat()
}

/// Whether the record with this key was written after the entry at `index`. `apps` is the state as of that entry.
pub fn is_later(key: &[u8], apps: &Apps, index: u64) -> bool {
    let details = key.strip_prefix(&[DETAILS]).and_then(<[u8]>::split_first_chunk);
    let (generation, chunk) = match (summary_generation(key), details) {
        (Some(generation), _) => (generation, &[][..]),
        (None, Some((generation, chunk))) => (Generation(u64::from_be_bytes(*generation)), chunk),
        (None, None) => return false,
    };
    let Some(session) = apps.session(generation) else { return generation.0 > index };
    match chunk.split_first_chunk().map(|(role, last)| (u16::from_be_bytes(*role), last.try_into())) {
        Some((role, Ok(last))) => {
            session.roles.get(usize::from(role)).is_none_or(|role| u64::from_be_bytes(last) > role.outputs.before())
        }
        _ => chunk.is_empty() || chunk == JOURNALS,
    }
}

/// Moves a role's recent outputs to the store, and returns their size there.
pub(super) fn spill(generation: Generation, role: RoleId, outputs: &mut Outputs, effects: &mut Vec<AppEffect>) -> u64 {
    let (key, value) = (outputs_key(generation, role, outputs.count), encode(outputs));
    outputs.recent = Vec::new();
    let bytes = (key.len() + value.len()) as u64;
    effects.push(AppEffect::History(HistoryWrite::Put { key, value }));
    bytes
}

/// The session that a stored record belongs to, and the inputs, results and outputs in the record.
pub fn values(key: &[u8], value: &[u8]) -> Option<(Generation, Vec<Payload>)> {
    let (generation, chunk) =
        key.strip_prefix(&[DETAILS])?.split_first_chunk().filter(|(_, chunk)| *chunk != JOURNALS)?;
    let values = if chunk.is_empty() {
        let details: Details = decode(value).ok()?;
        let outputs = details.roles.into_iter().flat_map(|role| role.outputs.recent);
        outputs.chain([details.input]).chain(details.result).collect()
    } else {
        decode::<Outputs>(value).ok()?.recent
    };
    Some((Generation(u64::from_be_bytes(*generation)), values))
}

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bytes::versioned(VERSION, value)
}

/// Reads a [`Summary`], [`Details`], [`Outputs`] or [`Saved`] from the store.
pub fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, DecodeError> {
    match bytes::split(value)? {
        (VERSION, body) => bytes::decode(body),
        (found, _) => Err(DecodeError::Version { found, known: VERSION }),
    }
}
