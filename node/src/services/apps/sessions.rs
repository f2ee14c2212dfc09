//! The RPCs that read or change app sessions.

pub(super) mod callbacks;
pub(crate) mod checkpoints;
mod confirmation;
pub(crate) mod exports;
pub(super) mod follow;
mod forks;
mod graph;
pub(super) mod imports;
pub(super) mod interface;
mod keyed_steps;
mod links;
pub(crate) mod lookup;
pub(crate) mod relocation;
mod repair_versions;
pub(super) mod repairs;
pub(super) mod resolutions;
pub(super) mod rewinds;
pub(super) mod same_input;
pub(crate) mod search;
pub(super) mod signal_types;
pub(super) mod signals;
pub(super) mod snapshots;
pub(super) mod stored;
pub(crate) mod waiting;
