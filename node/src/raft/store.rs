//! openraft's storage on the [`Disk`](crate::storage::Disk): the log, the state and its snapshots.

pub(super) mod compaction;
pub(super) mod level_check;
pub(super) mod log_store;
pub(crate) mod replay;
pub(crate) mod restore;
pub(super) mod scrubber;
pub(super) mod snapshot_receiver;
pub(super) mod snapshots;
pub(super) mod state_store;
