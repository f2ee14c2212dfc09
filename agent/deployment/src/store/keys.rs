//! The encoding of the keys and values in an agent's database.
//!
//! A key is: length of the session's name, name, generation, role, kind, peer, index; numbers big-endian. So all that is kept
//! of a session, of a role, and of a channel lies together, in order. The keys without a name describe the store.

use rekindle_deployment_core::Message;
use rekindle_deployment_core::store::Event;
use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId, SessionKey};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The key of the store's identity.
pub(super) const IDENTITY_KEY: &[u8] = &[0];

/// The id of the data key, if the records of sessions are encrypted.
pub(super) const CIPHER_KEY: &[u8] = &[0, 0];

/// After the keys of every session: no name is that long.
pub(super) const END_KEY: &[u8] = &[u8::MAX; 2];

/// The kind of a role's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// Its process, and where its known events begin.
    Head,
    /// The event after `index` others.
    Event,
    /// A message of the channel with `peer`.
    Message(Direction, RoleId),
}

/// What stands under [`RecordKind::Head`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) incarnation: Incarnation,
    pub(super) base: Base,
}

/// What stands under [`RecordKind::Message`].
#[derive(Debug, Serialize, Deserialize)]
struct Record<'a> {
    incarnation: Incarnation,
    border: u64,
    label: &'a str,
    payload: &'a str,
}

/// The common prefix of a session's keys.
pub(super) fn session_prefix((session, generation): &SessionKey) -> Vec<u8> {
    let mut key = Vec::with_capacity(session.0.len() + 23);
    // The cluster allows 64 bytes.
    key.push(u8::try_from(session.0.len()).unwrap_or(u8::MAX));
    key.extend(session.0.as_bytes());
    key.extend(generation.0.to_be_bytes());
    key
}

/// The common prefix of a role's keys.
pub(super) fn role_prefix(session: &SessionKey, role: RoleId) -> Vec<u8> {
    let mut key = session_prefix(session);
    key.extend(role.0.to_be_bytes());
    key
}

/// One key.
pub(super) fn key(session: &SessionKey, role: RoleId, subject: RecordKind, index: u64) -> Vec<u8> {
    let mut key = role_prefix(session, role);
    let (kind, peer) = match subject {
        RecordKind::Head => (0, RoleId(0)),
        RecordKind::Event => (1, RoleId(0)),
        RecordKind::Message(Direction::Receive, peer) => (2, peer),
        RecordKind::Message(Direction::Send, peer) => (3, peer),
    };
    key.push(kind);
    key.extend(peer.0.to_be_bytes());
    key.extend(index.to_be_bytes());
    key
}

/// The first key after all that begin with this one.
pub(super) fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            break;
        }
    }
    prefix
}

/// The session that a key is about.
pub(super) fn session_of(key: &[u8]) -> Option<SessionKey> {
    let (length, rest) = key.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*length))?;
    let generation = u64::from_be_bytes(*rest.first_chunk()?);
    Some((SessionId(String::from_utf8(name.to_vec()).ok()?), Generation(generation)))
}

/// Role, subject and index of a key, after the part that names its session.
pub(super) fn parse(rest: &[u8]) -> Option<(RoleId, RecordKind, u64)> {
    let (role, rest) = rest.split_first_chunk()?;
    let (kind, rest) = rest.split_first()?;
    let (peer, rest) = rest.split_first_chunk()?;
    let (index, []) = rest.split_first_chunk()? else { return None };
    let peer = RoleId(u16::from_be_bytes(*peer));
    let subject = match kind {
        0 => RecordKind::Head,
        1 => RecordKind::Event,
        2 => RecordKind::Message(Direction::Receive, peer),
        3 => RecordKind::Message(Direction::Send, peer),
        _ => return None,
    };
    Some((RoleId(u16::from_be_bytes(*role)), subject, u64::from_be_bytes(*index)))
}

/// A value, after the version of its format.
pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, vec![VERSION]).expect("a record can be written")
}

/// Reads a value back; `None` if it is none of this format.
pub(super) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let (&VERSION, body) = bytes.split_first()? else { return None };
    postcard::from_bytes(body).ok()
}

const VERSION: u8 = 1;

/// The value of an event.
pub(super) fn encode_event(event: Event) -> Vec<u8> {
    encode(&event)
}

/// The value of a message.
pub(super) fn encode_message(message: &Message) -> Vec<u8> {
    let Message { incarnation, border, label, payload, index: _ } = message;
    encode(&Record { incarnation: *incarnation, border: *border, label, payload: payload.get() })
}

/// Reads a message back.
pub(super) fn decode_message(index: u64, bytes: &[u8]) -> Option<Message> {
    let Record { incarnation, border, label, payload } = decode(bytes)?;
    let payload = RawValue::from_string(payload.to_owned()).ok()?;
    Some(Message { incarnation, index, border, label: label.to_owned(), payload })
}
