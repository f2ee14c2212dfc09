//! Answers `Context::patched`. A memo holds the place at which a patch was first true.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::memos::Memos;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Patches {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    names: BTreeSet<String>,
    /// Counts only the checkpoints that follow a call, so it does not matter whether a restored role repeats its checkpoint.
    round: u64,
    #[serde(skip)]
    calls: u64,
    #[serde(skip)]
    occurrences: BTreeMap<String, u64>,
}

impl Patches {
    /// `is_behind` means that a recorded request has yet to be repeated.
    pub(crate) fn is_patched(&mut self, name: &str, is_behind: bool, memos: &mut Memos) -> bool {
        if self.names.contains(name) {
            return true;
        }
        let occurrence = self.occurrences.entry(name.to_owned()).or_default();
        *occurrence += 1;
        let key = format!("patch/{name}");
        if !is_behind {
            memos.put(&key, format!("{}/{occurrence}", self.round), true);
        }
        let first = memos.get(&key).and_then(|place| place.split_once('/'));
        let first = first.and_then(|(round, count)| round.parse::<u64>().ok().zip(count.parse::<u64>().ok()));
        first.is_some_and(|first| (self.round, *occurrence) >= first) && self.names.insert(name.to_owned())
    }

    /// `calls` is the number of calls that the instance has made.
    pub(crate) fn pass_checkpoint(&mut self, calls: u64) {
        self.round += u64::from(calls > self.calls);
        self.calls = calls;
        self.occurrences.clear();
    }
}
