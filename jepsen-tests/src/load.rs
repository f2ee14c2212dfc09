//! The workloads that run during faults.

pub mod apps;
pub mod commands;
pub mod following;
pub mod sessions;

/// Whether this is the reason for which a cluster refuses new sessions when its disks or its memory are short.
pub(crate) fn is_shortage(reason: &str) -> bool {
    ["HISTORY_FULL", "QUEUE_FULL"].contains(&reason)
}

/// Whether this is a reason for which the leader refuses a request, for lack of capacity, before it proposes it.
fn is_overload(reason: &str) -> bool {
    ["DISK_FULL", "OVERLOADED"].contains(&reason) || is_shortage(reason)
}
