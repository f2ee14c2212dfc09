//! The workloads that run during faults.

pub mod apps;
pub mod commands;
pub mod following;
pub mod relay;
pub mod sessions;

/// Whether this is the reason for which a cluster refuses new sessions when its disks or its memory are short.
pub(crate) fn is_shortage(reason: &str) -> bool {
    ["HISTORY_FULL", "QUEUE_FULL"].contains(&reason)
}
