//! Log matching: two entries with the same index and leader term are identical, and so are all preceding entries.

use std::collections::BTreeMap;

use rekindle_node::{Content, LeaderTerm, LoggedEntry};

use super::broken;

pub(crate) const NAME: &str = "logs";

/// Every observed entry, with its predecessor's leader term if that was observed too.
#[derive(Default)]
pub(crate) struct Logs(BTreeMap<(u64, LeaderTerm), (Content, Option<LeaderTerm>)>);

impl Logs {
    /// Checks consecutive entries. `before` is the leader term of the first one's predecessor.
    pub(crate) fn check(&mut self, at: usize, mut before: Option<LeaderTerm>, entries: &[LoggedEntry]) {
        for entry in entries {
            let LoggedEntry { index, leader_term, content } = entry;
            let (known, after) = self.0.entry((*index, *leader_term)).or_insert_with(|| (content.clone(), before));
            if known != content {
                broken(NAME, format!("entry {index} of {leader_term:?} differs at n{}", at + 1));
            }
            if after.zip(before).is_some_and(|(after, before)| after != before) {
                broken(
                    NAME,
                    format!(
                        "entry {index} of {leader_term:?} follows {before:?} at n{}, but {after:?} elsewhere",
                        at + 1
                    ),
                );
            }
            *after = after.or(before);
            before = Some(*leader_term);
        }
    }
}
