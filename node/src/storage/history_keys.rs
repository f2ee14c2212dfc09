//! Maps the keys of the history store, which holds finished and offloaded sessions, to database keys, and builds the writes for them.

use bytes::Bytes;
use rekindle_state::history::is_record_key;

use super::{Op, Table};

/// The history shares a table with the node's metadata: a release that does not know a table cannot open the database,
/// which would prevent rolling an upgrade back.
pub(crate) const TABLE: Table = Table::Meta;
pub(crate) const PREFIX: &[u8] = b"history/";
/// Precedes the key of each offloaded session's record in a list of empty values, which a node can scan without reading the records.
pub(crate) const RECORD_LIST: [u8; 2] = [u8::MAX, 5];

pub(crate) fn on_disk(key: &[u8]) -> Bytes {
    [PREFIX, key].concat().into()
}

/// Sets a key of the history, or deletes it.
pub(crate) fn op(key: &[u8], value: Option<Bytes>) -> Op {
    match value {
        Some(value) => Op::Put { table: TABLE, key: on_disk(key), value },
        None => Op::Delete { table: TABLE, key: on_disk(key) },
    }
}

/// Like [`op`], and keeps the [`RECORD_LIST`] in step.
pub(crate) fn listed_op(key: &[u8], value: Option<Bytes>) -> impl Iterator<Item = Op> + use<> {
    let listed = || op(&[&RECORD_LIST[..], key].concat(), value.as_ref().map(|_| Bytes::new()));
    is_record_key(key).then(listed).into_iter().chain([op(key, value)])
}
