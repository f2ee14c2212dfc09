//! Leader completeness: whoever leads has every entry that was decided under leaders before it.

use rekindle_node::{LoggedEntry, RaftStatus};

use super::broken;
use super::decided::Decided;

pub(crate) const NAME: &str = "completeness";

/// A node begins to lead; `entries` are those of its log from `from` on, what comes before it has applied.
pub(crate) fn check(now: &RaftStatus, from: u64, entries: &[LoggedEntry], decided: &Decided) {
    // What was decided by a later leader, while this one was waiting for votes, it cannot know.
    for (index, of, _) in decided.from(from).filter(|(.., by)| *by < now.leader_term) {
        if entries.iter().all(|entry| entry.index != index || entry.leader_term != of) {
            broken(NAME, format!("{:?} leads without entry {index} of {of:?}, which was committed", now.leader_term));
        }
    }
}
