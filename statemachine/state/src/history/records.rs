//! Encodes and decodes the keys and values of the history store, in which each node keeps the finished sessions on disk.
//!
//! * `0, !generation`: the summary, so that a scan lists the newest first;
//! * `1, generation`: the [`Details`];
//! * `1, generation, role, last number`: a chunk of [`Outputs`], also of an unfinished session;
//! * `2, hash of the id`: a session of a deployment file, as a snapshot that holds only that session.
//!
//! From level 6 on:
//! * `1, generation`: for an [archived](super::archive) session, 255 and the [`Reference`] of its segment in place of the details;
//! * `1, generation, 255`: the journals since the last checkpoints;
//! * `3, hash of the id`: the [`Finished`] record;
//! * `4, second, hash of the id`: empty, and lists the sessions in the order in which they expire.
//!
//! From level 11 on:
//! * `5, generation, index of the entry`: the record of an offloaded session. No entry deletes it; each node does, after a snapshot.

use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::encoding::bytes::{self, DecodeError};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::session::Outputs;
use rekindle_model::session::offloaded::RecordId;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::Details;
use rekindle_model::values::blobs::{IdHash, Reference, id_hash, prefix};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The format version of the values in the store, other than snapshots.
const VERSION: u8 = 1;
/// In place of the version: the value refers to a segment.
const ARCHIVED: u8 = u8::MAX;
const SUMMARIES: u8 = 0;
const DETAILS: u8 = 1;
const SNAPSHOTS: u8 = 2;
const IDS: u8 = 3;
const EXPIRIES: u8 = 4;
const OFFLOADED: u8 = 5;
const JOURNALS: [u8; 1] = [u8::MAX];
pub(crate) const DETAILS_END: [u8; 1] = [DETAILS + 1];
pub(crate) const EXPIRIES_END: [u8; 1] = [EXPIRIES + 1];
/// The key after the last summary.
pub const SUMMARIES_END: [u8; 1] = [SUMMARIES + 1];
/// The maximum number of sessions that one entry expires.
pub(crate) const EXPIRY_BATCH_SIZE: usize = 256;

/// The index entry of a finished session: enough to refuse its id, find its records and delete them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    pub hash: IdHash,
    pub generation: Generation,
    pub expires_second: u64,
    pub bytes: u64,
    pub kind: Kind,
}

impl Finished {
    /// Deletes the session's records, other than those of the index.
    pub(crate) fn deletions(&self) -> Vec<HistoryWrite> {
        let summary = || HistoryWrite::Delete { key: summary_key(self.generation) };
        match self.kind {
            Kind::Deployment { .. } => vec![HistoryWrite::Delete { key: [&[SNAPSHOTS], &self.hash[..]].concat() }],
            // Range tombstones slow every read, so they are used only where the keys are not known.
            Kind::App { spilled: true, .. } | Kind::Archived { spilled: true, .. } => {
                vec![summary(), delete_details(self.generation)]
            }
            Kind::Erased { .. } => vec![summary()],
            Kind::App { .. } | Kind::Archived { .. } => {
                let others = [details_key, journals_key].map(|key| HistoryWrite::Delete { key: key(self.generation) });
                [summary()].into_iter().chain(others).collect()
            }
        }
    }

    pub fn index_puts(&self) -> [HistoryWrite; 2] {
        [
            HistoryWrite::Put { key: id_key(&self.hash), value: encode(self) },
            HistoryWrite::Put { key: expiry_key(self.expires_second, &self.hash), value: Vec::new() },
        ]
    }

    pub(crate) fn index_deletions(&self) -> [HistoryWrite; 2] {
        [id_key(&self.hash), expiry_key(self.expires_second, &self.hash)].map(|key| HistoryWrite::Delete { key })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// `app` is a hash of the app's name, with that of the workflow; `spilled` says whether it has chunks of outputs.
    App { app: [u8; 4], spilled: bool },
    /// A session of a deployment file. `outcome` is its `Outcome` as a number.
    Deployment { outcome: u8 },
    /// Like `App`, with its details and journals in the blob store.
    Archived { app: [u8; 4], spilled: bool },
    /// A [tombstone](super::erasure), from level 10 on.
    Erased { app: [u8; 4] },
}

impl Kind {
    pub fn is_of_app(self) -> bool {
        matches!(self, Kind::App { .. } | Kind::Archived { .. } | Kind::Erased { .. })
    }

    pub fn is_erased(self) -> bool {
        matches!(self, Kind::Erased { .. })
    }
}

/// What a key holds.
pub enum Key {
    /// The summary, the details or the journals of a finished session.
    Session(Generation),
    Outputs {
        session: Generation,
        role: RoleId,
        last: u64,
    },
    Id,
    Expiry {
        second: u64,
    },
}

impl Key {
    /// `None` for the record of an offloaded session, or of a deployment file's session.
    pub fn parse(key: &[u8]) -> Option<Self> {
        let (&kind, rest) = key.split_first()?;
        let (number, rest) = rest.split_first_chunk().map(|(number, rest)| (u64::from_be_bytes(*number), rest))?;
        match (kind, rest.split_first_chunk()) {
            (SUMMARIES, _) => Some(Key::Session(Generation(!number))),
            (DETAILS, None) => Some(Key::Session(Generation(number))),
            (DETAILS, Some((role, last))) => Some(Key::Outputs {
                session: Generation(number),
                role: RoleId(u16::from_be_bytes(*role)),
                last: u64::from_be_bytes(last.try_into().ok()?),
            }),
            (IDS, _) => Some(Key::Id),
            (EXPIRIES, _) => Some(Key::Expiry { second: number }),
            _ => None,
        }
    }
}

pub fn app_hash(name: &str) -> [u8; 4] {
    prefix(name)
}

/// Deletes a session's details and outputs.
pub fn delete_details(generation: Generation) -> HistoryWrite {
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

pub fn record_key(record: &RecordId) -> Vec<u8> {
    [&[OFFLOADED][..], &record.session.0.to_be_bytes(), &record.entry.to_be_bytes()].concat()
}

/// The session and the entry, if this is the key of an offloaded session's record.
pub fn split_record_key(key: &[u8]) -> Option<(Generation, u64)> {
    let (session, entry) = key.strip_prefix(&[OFFLOADED])?.split_first_chunk()?;
    Some((Generation(u64::from_be_bytes(*session)), u64::from_be_bytes(entry.try_into().ok()?)))
}

/// Whether this is the key of an offloaded session's record.
pub fn is_record_key(key: &[u8]) -> bool {
    split_record_key(key).is_some()
}

pub fn snapshot_key(id: &SessionId) -> Vec<u8> {
    [&[SNAPSHOTS][..], &id_hash(id)].concat()
}

pub(crate) fn id_key(hash: &IdHash) -> Vec<u8> {
    [&[IDS][..], hash].concat()
}

/// The key of the [`Finished`] record for this id.
pub fn finished_key(id: &SessionId) -> Vec<u8> {
    id_key(&id_hash(id))
}

pub(crate) fn expiry_key(second: u64, hash: &IdHash) -> Vec<u8> {
    [&[EXPIRIES][..], &second.to_be_bytes(), hash].concat()
}

pub(crate) fn split_expiry_key(key: &[u8]) -> Option<(u64, IdHash)> {
    let (second, hash) = key.strip_prefix(&[EXPIRIES])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*second), hash.try_into().ok()?))
}

/// Moves a role's recent outputs to the store, and returns their size there.
pub fn spill(generation: Generation, role: RoleId, outputs: &mut Outputs, effects: &mut Vec<Effect>) -> u64 {
    let (key, value) = (outputs_key(generation, role, outputs.count), encode(outputs));
    outputs.recent = Vec::new();
    let bytes = (key.len() + value.len()) as u64;
    effects.push(Effect::History(HistoryWrite::Put { key, value }));
    bytes
}

/// The value that replaces the details of a session in this segment.
pub(crate) fn archived_details(segment: &Reference) -> Vec<u8> {
    bytes::versioned(ARCHIVED, segment)
}

/// The segment that has the session, if the value at its [`details_key`] refers to one.
pub fn segment_of(details: &[u8]) -> Option<Reference> {
    bytes::decode(details.strip_prefix(&[ARCHIVED])?).ok()
}

/// The session that a stored record belongs to, and the values in the record, or the reference to its segment.
pub fn values(key: &[u8], value: &[u8]) -> Option<(Generation, Vec<Payload>)> {
    let (generation, chunk) = key.strip_prefix(&[DETAILS])?.split_first_chunk()?;
    let values = if let Some(segment) = segment_of(value) {
        vec![segment.payload()]
    } else if chunk == JOURNALS {
        let mut saved: Saved = decode(value).ok()?;
        // Level 6 has deleted the blobs of its journals.
        if saved.keeps_blobs { saved.values_mut().into_iter().map(std::mem::take).collect() } else { Vec::new() }
    } else if chunk.is_empty() {
        let details: Details = decode(value).ok()?;
        let outputs = details.roles.into_iter().flat_map(|role| role.outputs.recent);
        outputs.chain([details.input]).chain(details.result).collect()
    } else {
        decode::<Outputs>(value).ok()?.recent
    };
    Some((Generation(u64::from_be_bytes(*generation)), values))
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bytes::versioned(VERSION, value)
}

/// Reads a [`Summary`](rekindle_model::session::summary::Summary), [`Details`], [`Outputs`], [`Saved`](rekindle_model::session::saved::Saved) or [`Finished`] from the store.
pub fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, DecodeError> {
    match bytes::split(value)? {
        (VERSION, body) => bytes::decode(body),
        (found, _) => Err(DecodeError::Version { found, known: VERSION }),
    }
}
