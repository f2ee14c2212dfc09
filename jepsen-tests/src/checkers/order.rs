//! The order checker, which uses the log as the witness of the order in which operations took effect.
//!
//! With [the index](super::settling) of each change's log entry, no search is needed. The changes are replayed on the model in
//! that order and must give the same responses, and an operation that returned before another was invoked must precede
//! it. This finds what per-key linearizability cannot: a wrong order between keys.
//!
//! Operations without an index are not checked here: those whose entry is not known. Such a write may
//! take effect at any time after its invocation, so the replay continues with every state that it may have produced.

use std::collections::{HashMap, HashSet};

use super::{CheckResult, Model};
use crate::history::{Operation, Outcome};

/// Checks a history by the log indexes of its operations.
pub fn check<M: Model, K: Eq + std::hash::Hash>(
    model: &M,
    operations: &[Operation<M::Call, M::Answer>],
    key: impl Fn(&M::Call) -> K,
) -> CheckResult {
    let mut indexed: Vec<_> = operations
        .iter()
        .filter_map(|operation| match (&operation.outcome, operation.index) {
            (Outcome::Known(answer), Some(index)) => Some((index, operation, answer)),
            _ => None,
        })
        .collect();
    if indexed.is_empty() && !operations.is_empty() {
        return CheckResult::Undecided("no operation has the index of its log entry".to_owned());
    }
    let mut unplaced: HashMap<K, Vec<_>> = HashMap::new();
    for operation in operations.iter().filter(|it| it.index.is_none() && !matches!(it.outcome, Outcome::Failed)) {
        unplaced.entry(key(&operation.call)).or_default().push(operation);
    }
    indexed.sort_by_key(|(index, ..)| *index);
    let mut findings = Vec::new();
    let mut states: HashMap<K, HashSet<M::State>> = HashMap::new();
    // The latest invocation among operations with a lower index. A later entry must not have returned before it.
    let mut latest_call: Option<(u64, u64)> = None;
    let mut previous = None;
    for &(index, operation, answer) in &indexed {
        if previous == Some(index) {
            findings.push(format!("entry {index} is reported for two operations, one of them {:?}", operation.call));
        }
        previous = Some(index);
        if let Some((called, at)) = latest_call.filter(|(called, _)| *called > operation.returned) {
            findings.push(format!(
                "{:?} returned at {} µs with entry {index}, which follows entry {at}, requested only at {} µs",
                operation.call,
                operation.returned / 1000,
                called / 1000,
            ));
        }
        if latest_call.is_none_or(|(called, _)| called < operation.invoked) {
            latest_call = Some((operation.invoked, index));
        }
        let key = key(&operation.call);
        let asked_before = unplaced.get(&key).into_iter().flatten().filter(|other| other.invoked <= operation.returned);
        let possible = states.entry(key).or_insert_with(|| HashSet::from([model.initial()]));
        widen(model, possible, &asked_before.map(|other| &other.call));
        let next: HashSet<_> =
            possible.iter().filter_map(|state| model.step(state, &operation.call, Some(answer))).collect();
        if next.is_empty() {
            findings.push(format!(
                "entry {index}: {:?} returned {answer:?}, but the preceding entries result in {possible:?}",
                operation.call
            ));
        } else {
            *possible = next;
        }
    }
    CheckResult::from_findings(findings, indexed.len())
}

/// Adds every state that these calls can reach, in any order. This is cheap because the model has few states.
fn widen<'a, M: Model<Call: 'a>>(
    model: &M,
    states: &mut HashSet<M::State>,
    calls: &(impl Iterator<Item = &'a M::Call> + Clone),
) {
    let mut new: Vec<M::State> = states.iter().cloned().collect();
    while let Some(state) = new.pop() {
        let reached = calls.clone().filter_map(|call| model.step(&state, call, None));
        new.extend(reached.filter(|next| states.insert(next.clone())));
    }
}
