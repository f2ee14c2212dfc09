//! The same entries produce the same state on every node, including one that started from a snapshot.

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::command::Entry;

use super::broken;

/// Replays `log` (entries with their indexes) on two replicas, one of which starts from a snapshot at `place`.
pub(crate) fn check(machine: &StateMachine, log: &[(u64, Entry)], place: usize) {
    let mut whole = StateMachine::default();
    let (head, tail) = log.split_at(place.min(log.len()));
    for (index, entry) in head {
        whole.apply(*index, entry);
    }
    let mut resumed = match StateMachine::restore(&whole.snapshot()) {
        Ok(resumed) => resumed,
        Err(error) => broken("replicas", format!("a snapshot cannot be read: {error:?}")),
    };
    for (index, entry) in tail {
        if whole.apply(*index, entry) != resumed.apply(*index, entry) {
            broken("replicas", format!("entry {index} has a different effect after a snapshot: {entry:?}"));
        }
    }
    let digest = machine.digest();
    if whole.digest() != digest || resumed.digest() != digest {
        broken("replicas", "replicas of one log differ".to_owned());
    }
}
