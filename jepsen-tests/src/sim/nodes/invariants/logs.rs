//! Log matching: two entries of one leader at one index are the same, and so is everything before them.

use std::collections::BTreeMap;

use rekindle_node::{Content, LeaderTerm, LoggedEntry};

use super::broken;

pub(crate) const NAME: &str = "logs";

/// Every entry that was seen, with whose the one before it is, if that was seen, too.
#[derive(Default)]
pub(crate) struct Logs(BTreeMap<(u64, LeaderTerm), (Content, Option<LeaderTerm>)>);

impl Logs {
    /// Looks at entries that follow each other, the first one after one of `before`.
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
