//! Stores each recovery table once while a session refers to it. Sessions with the same protocol and policy have the same table, which may
//! be the largest part of their state.

use rekindle_model::encoding::bytes;
use rekindle_model::ids::TableId;
use rekindle_model::shared::{Shared, SharedMap};
use rekindle_protocol::recovery::table::RecoveryTable;

/// Every table that a session refers to.
pub(crate) type Tables = SharedMap<TableId, Shared<RecoveryTable>>;

/// The content hash that identifies a table.
pub(crate) fn table_id(table: &RecoveryTable) -> TableId {
    let digest = *blake3::hash(&bytes::encode(table)).as_bytes();
    let mut half = [0; 16];
    half.copy_from_slice(&digest[..16]);
    TableId(half)
}

/// Deduplicates tables by id.
pub(crate) fn tables_of<'a>(tables: impl IntoIterator<Item = &'a RecoveryTable>) -> Tables {
    let mut known = Tables::default();
    for table in tables {
        let id = table_id(table);
        if !known.contains_key(&id) {
            known.insert(id, Shared::new(table.clone()));
        }
    }
    known
}
