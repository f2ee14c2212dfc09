//! Answers `Context::patched`. A memo (a small value stored for replays) holds the place at which a patch was first true.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;

use serde::{Deserialize, Serialize};

use super::memos::Memos;

/// Precedes the name of a patch that stays false.
const REFUSED: &str = "unpatched/";
const INHERITED: &str = "unpatched";

/// The role is restored from a checkpoint of other code, which may have passed the place of any patch. No replay will show that.
pub(crate) fn note_other_code(memos: &mut Memos) {
    memos.put(INHERITED, String::new(), true);
}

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
    /// Where each patch was last false.
    #[serde(skip)]
    refusals: BTreeMap<String, &'static Location<'static>>,
}

impl Patches {
    /// `is_behind` means that a recorded request has yet to be repeated. With `is_final`, an answer of false holds too.
    pub(crate) fn is_patched(&mut self, name: &str, is_behind: bool, is_final: bool, memos: &mut Memos) -> bool {
        if self.names.contains(name) {
            return true;
        }
        let occurrence = self.occurrences.entry(name.to_owned()).or_default();
        *occurrence += 1;
        let key = format!("patch/{name}");
        let refusal = format!("{REFUSED}{name}");
        let is_refused = is_final && memos.get(&refusal).or(memos.get(INHERITED)).is_some();
        if !is_behind && !is_refused {
            memos.put(&key, format!("{}/{occurrence}", self.round), true);
        } else if is_final && memos.get(&key).is_none() {
            memos.put(&refusal, String::new(), true);
        }
        let first = memos.get(&key).and_then(|place| place.split_once('/'));
        let first = first.and_then(|(round, count)| round.parse::<u64>().ok().zip(count.parse::<u64>().ok()));
        first.is_some_and(|first| (self.round, *occurrence) >= first) && self.names.insert(name.to_owned())
    }

    /// Returns a warning if the patch is true here, and has been false at another place.
    pub(crate) fn note_answer(&mut self, name: &str, answer: bool, here: &'static Location<'static>) -> Option<String> {
        if !answer {
            self.refusals.insert(name.to_owned(), here);
            return None;
        }
        let there = self.refusals.remove(name).filter(|there| *there != here)?;
        Some(format!(
            "the patch `{name}` was false at {there}, and is true at {here}, so the role mixes old and new code; ask once and keep \
             the answer"
        ))
    }

    /// `calls` is the number of calls that the instance has made.
    pub(crate) fn pass_checkpoint(&mut self, calls: u64) {
        self.round += u64::from(calls > self.calls);
        self.calls = calls;
        self.occurrences.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frames::{Matching, Outbox};

    #[test]
    fn the_answers_to_the_patches_of_a_protocol_always_hold() {
        let memos = &mut Memos::new(&Outbox::channel().0.to(1), &Matching::default());
        memos.put("patch/on", "0/0".to_owned(), true);
        memos.put("patch/off", "4294967295/0".to_owned(), true);
        note_other_code(memos);
        for (is_behind, is_final) in [(true, true), (true, false), (false, true), (false, false)] {
            let answers = ["on", "off"].map(|name| Patches::default().is_patched(name, is_behind, is_final, memos));
            assert_eq!(answers, [true, false]);
        }
    }

    #[test]
    fn after_a_checkpoint_of_other_code_only_its_own_patches_are_true() {
        let memos = &mut Memos::new(&Outbox::channel().0.to(1), &Matching::default());
        let mut patches = Patches::default();
        assert!(patches.is_patched("old", false, true, memos));
        note_other_code(memos);
        let answers = [("old", true), ("new", true), ("new", false)];
        assert_eq!(
            answers.map(|(name, is_final)| patches.is_patched(name, false, is_final, memos)),
            [true, false, true]
        );
    }
}
