//! Encodes and decodes the Raft log's entries and the state's snapshots. Each of the two has its own format version.
//!
//! The formats of earlier releases are still read: those before version 5 by [`rekindle_legacy::codec`]. Unknown
//! versions are rejected.
//!
//! A snapshot uses the format of its feature level, so older builds can read it while that level is in force. At the
//! first level, it ends with the agents' token digests, unless there are none, because the first builds that wrote
//! version 5 lacked that part. From [`Feature::Levels`] on, it begins with its level, and the parts of later levels are
//! appended.

use rekindle_legacy::codec::entries::Stored;
use rekindle_legacy::codec::{Snapshot, role_extensions};
use rekindle_legacy::{Deployments, codec as legacy};
use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::codec::extension::Head;
use rekindle_model::encoding::bytes::{self, DecodeError};
use rekindle_model::session::flow::FlowState;
use rekindle_model::session::offloaded::OffloadedPast;
use rekindle_model::shared::SharedMap;
use serde::de::DeserializeOwned;
use serde::ser::{Serialize, SerializeTuple, Serializer};
use serde::{Deserialize, Deserializer};

use crate::State;
use crate::entry::{Entry, EntryCommand};
use crate::history::StoredIndex;
use crate::tables::networks::read_sessions;
use crate::tables::{Apps, Sessions};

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
        (version, body) if legacy::VERSIONS.contains(&version) => {
            upgrade_entry(legacy::entries::decode(version, body)?)
        }
        (ENTRY_VERSION, body) => bytes::decode(body).and_then(check_entry_level),
        (ENTRY_WITH_LOOKUPS_VERSION, body) => {
            let (entry, lookups) = bytes::decode(body)?;
            check_entry_level(Entry { lookups: Some(lookups), ..entry })
        }
        (found, _) => Err(DecodeError::Version { found, known: ENTRY_WITH_LOOKUPS_VERSION }),
    }
}

fn upgrade_entry(entry: legacy::entries::Entry<'_>) -> Result<Entry, DecodeError> {
    let command = match entry.command {
        Stored::Deployment(command) => EntryCommand::Legacy(*command),
        Stored::RegisterAgent { agent, instance, address, store } => {
            EntryCommand::RegisterAgent { agent, instance, address, store, traits: AgentProfile::default() }
        }
        Stored::Current(encoded) => bytes::decode(encoded)?,
    };
    Ok(Entry { time: entry.time, proposer: entry.proposer, request: entry.request, command, lookups: None })
}

/// Rejects an entry that raises the feature level above what this build supports.
fn check_entry_level(entry: Entry) -> Result<Entry, DecodeError> {
    match entry.command {
        EntryCommand::RaiseLevel { to } => check_level(to).map(|()| entry),
        _ => Ok(entry),
    }
}

fn check_level(found: Level) -> Result<(), DecodeError> {
    if found > Level::HIGHEST { Err(DecodeError::Level { found, highest: Level::HIGHEST }) } else { Ok(()) }
}

/// The fields of format 5, with which every later format begins.
struct Core<S>(S);

impl Serialize for Core<&State> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let State { time, deployments, agents, clients, duties, lease_ttl_ms, last_node, tokens, .. } = self.0;
        let Deployments { protocols, sessions, ended, tables } = deployments;
        (time, protocols, sessions, ended, agents, clients, duties, lease_ttl_ms, tables, last_node, tokens)
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Core<State> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (time, protocols, sessions, ended, agents, clients, duties, lease_ttl_ms, tables, last_node, tokens) =
            Deserialize::deserialize(deserializer)?;
        let deployments = Deployments { protocols, sessions, ended, tables };
        Ok(Core(State {
            time,
            deployments,
            agents,
            clients,
            duties,
            lease_ttl_ms,
            last_node,
            tokens,
            ..State::default()
        }))
    }
}

/// Serializes the whole state in the snapshot format of its feature level.
struct FullState<'a>(&'a State);

impl Serialize for FullState<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let &FullState(state) = self;
        if self.version() == EXTENDED_SNAPSHOT_VERSION {
            let released = (
                state.level,
                Core(state),
                &state.credentials,
                role_extensions::extensions(&state.deployments),
                &state.apps,
            );
            let extension = Head::of("", &state.apps.flow);
            let index = state.apps.history.stored.as_ref().filter(|index| **index != StoredIndex::default());
            if !state.apps.rollouts.is_empty() || state.apps.offloaded() > 0 {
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
            return (state.level, Core(state), &state.credentials).serialize(serializer);
        }
        let has_end = !state.credentials.is_empty();
        let mut parts = serializer.serialize_tuple(1 + usize::from(has_end))?;
        parts.serialize_element(&Core(state))?;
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
    let (Core(state), credentials): (Core<State>, _) = bytes::decode(body)?;
    Ok(State { credentials, level, ..state })
}

fn extended(body: &[u8]) -> Result<State, DecodeError> {
    let (level, body) = bytes::decode_first::<Level>(body)?;
    check_level(level)?;
    let ((Core(mut state), credentials, roles, mut apps), mut end) =
        bytes::decode_first::<(Core<State>, _, _, Apps)>(body)?;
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
    role_extensions::attach(&mut state.deployments, roles)?;
    Ok(State { credentials, level, apps, ..state })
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
    let (Core(state), end) = bytes::decode_first::<Core<State>>(body)?;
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

    /// Restores a state from the output of [`snapshot`](State::snapshot).
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state: State = match bytes::split(bytes)? {
            (version, body) if legacy::VERSIONS.contains(&version) => {
                let Snapshot { time, deployments, agents, clients, duties, lease_ttl_ms } =
                    legacy::decode_snapshot(version, body)?;
                State { time, deployments, agents, clients, duties, lease_ttl_ms, ..State::default() }
            }
            (SNAPSHOT_VERSION, body) => whole(body)?,
            (LEVELLED_SNAPSHOT_VERSION, body) => levelled(body)?,
            (EXTENDED_SNAPSHOT_VERSION, body) => extended(body)?,
            (found, _) => return Err(DecodeError::Version { found, known: EXTENDED_SNAPSHOT_VERSION }),
        };
        state.check().map_err(DecodeError::Damaged)?;
        Ok(state)
    }
}

/// The last part of a snapshot, if it has offloaded sessions.
#[derive(Deserialize)]
struct OffloadedSessions(#[serde(deserialize_with = "read_sessions")] Sessions<OffloadedPast>);
