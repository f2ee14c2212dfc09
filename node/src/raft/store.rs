//! Groups the modules that keep openraft's log, state and snapshots on the [`Disk`](crate::storage::Disk), and compact and check them.

pub(super) mod compaction;
pub(super) mod level_check;
pub(super) mod log_store;
pub(crate) mod replay;
pub(crate) mod restore;
pub(super) mod scrubber;
pub(super) mod snapshot_receiver;
pub(super) mod snapshots;
pub(super) mod state_store;
