//! Encodes and decodes the Raft log's entries and the state's snapshots. Each of the two has its own format version.
//!
//! The formats of earlier releases are still read: entries by [`old_entries`], and snapshots by [`v1`] to [`v4`]. Unknown
//! versions are rejected.
//!
//! A snapshot uses the format of its feature level, so older builds can read it while that level is in force. At the
//! first level, it ends with the agents' token digests, unless there are none, because the first builds that wrote
//! version 5 lacked that part. From [`Feature::Levels`] on, it begins with its level, and the parts of later levels are
//! appended.

mod access;
mod apps;
mod deployment;
mod extension;
mod ledger;
mod notices;
mod offloaded;
mod old_entries;
mod permits;
mod schedules;
mod v1;
mod v2;
mod v3;
mod v4;

use serde::de::DeserializeOwned;
use serde::ser::{Serialize, SerializeTuple, Serializer};

use self::extension::Head;
use self::offloaded::OffloadedSessions;
use crate::apps::history::StoredIndex;
use crate::apps::model::FlowState;
use crate::apps::state::Apps;
use crate::apps::state::index::AppIndex;
use crate::cluster::features::{Feature, Level};
use crate::command::{Command, Entry};
use crate::deployment::index::Index;
use crate::encoding::bytes;
use crate::machine::StateMachine;
use crate::machine::state::State;
use crate::shared::SharedMap;

pub use crate::encoding::bytes::{DecodeError, versioned};

/// The format version of entries.
const ENTRY_VERSION: u8 = 5;
/// From level 6 on: an entry that is followed by its lookups.
const ENTRY_WITH_LOOKUPS_VERSION: u8 = 6;
/// The format version of snapshots at the first feature level.
const SNAPSHOT_VERSION: u8 = 5;
/// The format version of snapshots that begin with their level.
const LEVELLED_SNAPSHOT_VERSION: u8 = 6;
/// From level 5 on: the same, followed by the parts that came with that level.
const EXTENDED_SNAPSHOT_VERSION: u8 = 7;

/// Encodes an entry.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    match &entry.lookups {
        Some(lookups) => bytes::versioned(ENTRY_WITH_LOOKUPS_VERSION, &(entry, lookups)),
        None => bytes::versioned(ENTRY_VERSION, entry),
    }
}

/// Decodes an entry of any supported version.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    match bytes::split(bytes)? {
        (version @ v1::VERSION..=v4::VERSION, body) => old_entries::decode(version, body),
        (ENTRY_VERSION, body) => bytes::decode(body).and_then(check_entry_level),
        (ENTRY_WITH_LOOKUPS_VERSION, body) => {
            let (entry, lookups) = bytes::decode(body)?;
            check_entry_level(Entry { lookups: Some(lookups), ..entry })
        }
        (found, _) => Err(DecodeError::Version { found, known: ENTRY_WITH_LOOKUPS_VERSION }),
    }
}

/// Rejects an entry that raises the feature level above what this build supports.
fn check_entry_level(entry: Entry) -> Result<Entry, DecodeError> {
    match entry.command {
        Command::RaiseLevel { to } => check_level(to).map(|()| entry),
        _ => Ok(entry),
    }
}

fn check_level(found: Level) -> Result<(), DecodeError> {
    if found > Level::HIGHEST { Err(DecodeError::Level { found, highest: Level::HIGHEST }) } else { Ok(()) }
}

/// Serializes the whole state in the snapshot format of its feature level.
struct FullState<'a>(&'a State);

impl Serialize for FullState<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let FullState(state) = self;
        if self.version() == EXTENDED_SNAPSHOT_VERSION {
            let released = (state.level, state, &state.credentials, deployment::extensions(state), &state.apps);
            let extension = Head::of("", &state.apps.flow);
            let index = state.apps.history.stored.as_ref().filter(|index| **index != StoredIndex::default());
            if state.apps.rollouts.len() > 0 || state.apps.offloaded() > 0 {
                let clock = Head::of("", &state.apps.clock);
                let parts = (released, extension, Head("", index), clock, Head::of("", &state.apps.rollouts));
                return if state.apps.offloaded() > 0 {
                    (parts, &state.apps.offloaded).serialize(serializer)
                } else {
                    parts.serialize(serializer)
                };
            }
            if state.apps.clock.offset_ms().is_some() {
                return (released, extension, Head("", index), Head::of("", &state.apps.clock)).serialize(serializer);
            }
            return match index {
                Some(index) => (released, extension, Head::of("", index)).serialize(serializer),
                None if state.apps.flow == FlowState::default() => released.serialize(serializer),
                None => (released, extension).serialize(serializer),
            };
        }
        if state.level.has(Feature::Levels) {
            return (state.level, state, &state.credentials).serialize(serializer);
        }
        let has_end = state.credentials.len() > 0;
        let mut parts = serializer.serialize_tuple(1 + usize::from(has_end))?;
        parts.serialize_element(state)?;
        if has_end {
            parts.serialize_element(&state.credentials)?;
        }
        parts.end()
    }
}

impl FullState<'_> {
    fn version(&self) -> u8 {
        if self.0.level.has(Feature::Questions) {
            EXTENDED_SNAPSHOT_VERSION
        } else if self.0.level.has(Feature::Levels) {
            LEVELLED_SNAPSHOT_VERSION
        } else {
            SNAPSHOT_VERSION
        }
    }

    fn bytes(&self) -> Vec<u8> {
        bytes::versioned(self.version(), self)
    }

    fn digest(&self) -> [u8; 32] {
        bytes::digest(self.version(), self)
    }
}

fn levelled(body: &[u8]) -> Result<State, DecodeError> {
    let (level, body) = bytes::decode_first::<Level>(body)?;
    check_level(level)?;
    let (state, credentials): (State, _) = bytes::decode(body)?;
    Ok(State { credentials, level, ..state })
}

fn extended(body: &[u8]) -> Result<State, DecodeError> {
    let (level, body) = bytes::decode_first::<Level>(body)?;
    check_level(level)?;
    let ((state, credentials, roles, mut apps), mut end) = bytes::decode_first::<(State, _, _, Apps)>(body)?;
    if level.has(Feature::Extensions) {
        apps.flow = optional_part(&mut end)?;
        apps.history.stored = Some(optional_part(&mut end)?);
    }
    if level.has(Feature::RealTime) {
        apps.clock = optional_part(&mut end)?;
    }
    if level.has(Feature::Bindings) {
        apps.rollouts = optional_part(&mut end)?;
    }
    if level.has(Feature::Offloading) && !end.is_empty() {
        (OffloadedSessions(apps.offloaded), end) = bytes::decode_first(end)?;
    }
    bytes::decode::<()>(end)?;
    deployment::attach(State { credentials, level, apps, ..state }, roles)
}

/// Reads the next tagged part from the end of a snapshot. A part that is absent has its default value.
fn optional_part<T: DeserializeOwned + Default>(end: &mut &[u8]) -> Result<T, DecodeError> {
    if end.is_empty() {
        return Ok(T::default());
    }
    let (Head::<String, T>(_, part), rest) = bytes::decode_first(end)?;
    *end = rest;
    Ok(part.unwrap_or_default())
}

fn whole(body: &[u8]) -> Result<State, DecodeError> {
    let (state, end) = bytes::decode_first::<State>(body)?;
    let credentials = if end.is_empty() { SharedMap::default() } else { bytes::decode(end)? };
    Ok(State { credentials, ..state })
}

impl State {
    /// The whole state as bytes: the same on every node that has applied the same entries.
    pub fn snapshot(&self) -> Vec<u8> {
        FullState(self).bytes()
    }

    /// Passes the same bytes to `take` in chunks of at most 64 KiB, without holding them all in memory.
    pub fn snapshot_in_chunks(&self, take: &mut dyn FnMut(&[u8])) {
        let whole = FullState(self);
        bytes::in_chunks(whole.version(), &whole, take);
    }

    /// The BLAKE3 hash of the snapshot, computed without holding it in memory.
    pub fn digest(&self) -> [u8; 32] {
        FullState(self).digest()
    }
}

impl StateMachine {
    /// Restores a state from the output of [`snapshot`](State::snapshot).
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state: State = match bytes::split(bytes)? {
            (v1::VERSION, body) => {
                let old = v2::State::try_from(bytes::decode::<v1::State>(body)?);
                old.and_then(State::try_from).map_err(DecodeError::Damaged)?
            }
            (v2::VERSION, body) => State::try_from(bytes::decode::<v2::State>(body)?).map_err(DecodeError::Damaged)?,
            (v3::VERSION, body) => bytes::decode::<v3::State>(body)?.into(),
            (v4::VERSION, body) => bytes::decode::<v4::State>(body)?.into(),
            (SNAPSHOT_VERSION, body) => whole(body)?,
            (LEVELLED_SNAPSHOT_VERSION, body) => levelled(body)?,
            (EXTENDED_SNAPSHOT_VERSION, body) => extended(body)?,
            (found, _) => return Err(DecodeError::Version { found, known: EXTENDED_SNAPSHOT_VERSION }),
        };
        state.check().map_err(DecodeError::Damaged)?;
        let sessions = state.sessions.values().map(|session| &**session);
        let index = Index::of(sessions, state.agents.values(), |agent| state.duty(agent));
        let app_index = AppIndex::of(&state.apps);
        Ok(StateMachine { state, index, app_index, ..StateMachine::default() })
    }
}
