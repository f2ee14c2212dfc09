//! The RPCs that read or change app sessions.

pub(super) mod cancellations;
pub(crate) mod checkpoints;
pub(crate) mod exports;
pub(super) mod follow;
pub(super) mod imports;
pub(super) mod interface;
pub(crate) mod relocation;
pub(super) mod rewinds;
pub(super) mod signals;
pub(super) mod snapshots;
pub(super) mod starts;
