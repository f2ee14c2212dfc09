//! Leader completeness: a leader has every entry that was committed under earlier leaders.

use rekindle_node::{LoggedEntry, RaftStatus};

use super::broken;
use super::decided::Decided;

pub(crate) const NAME: &str = "completeness";

/// Checks a new leader. `entries` is its log starting at `from`; it has applied everything before that.
pub(crate) fn check(now: &RaftStatus, from: u64, entries: &[LoggedEntry], decided: &Decided) {
    // Skip entries that a later leader committed while this one was waiting for votes, since it cannot have them.
    for (index, of, _) in decided.from(from).filter(|(.., by)| *by < now.leader_term) {
        if entries.iter().all(|entry| entry.index != index || entry.leader_term != of) {
            broken(NAME, format!("{:?} leads without entry {index} of {of:?}, which was committed", now.leader_term));
        }
    }
}
