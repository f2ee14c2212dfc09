//! Encodings that any type may use. The layouts of entries and snapshots are in [`codec`](crate::codec).

pub(crate) mod arc;
pub(crate) mod bytes;
pub(crate) mod named;
pub(crate) mod tagged;
