//! Linearizability after Wing and Gong, with Lowe's memoization.
//!
//! The search walks the events in order of time. At a call it tries to let the operation take effect there; at the
//! return of one that has not taken effect it backtracks. A pair of (operations that took effect, state) is explored
//! only once. Operations on different keys are checked separately (linearizability is local), which is what makes long
//! histories possible.
//!
//! An operation with unknown outcome has a call and no return: it may take effect at any later time, or never.
//!
//! Sources: Wing, Gong: Testing and verifying concurrent objects (1993); Lowe: Testing for linearizability (2017);
//! Horn, Kroening: Faster linearizability checking via P-compositionality (2015).

use std::collections::{BTreeMap, HashSet};

use super::{CheckResult, Model};
use crate::history::{Operation, Outcome};

/// The most states explored per key before the search gives up, which takes about a second.
const MAX_STATES_PER_KEY: usize = 2_000_000;

/// An operation on the object of a model.
type ModelOperation<M> = Operation<<M as Model>::Call, <M as Model>::Answer>;

/// Checks a history, separately for each key.
pub fn check<M: Model, K: Ord + std::fmt::Display>(
    model: &M,
    operations: &[ModelOperation<M>],
    key: impl Fn(&M::Call) -> K,
) -> CheckResult {
    let mut by_key: BTreeMap<K, Vec<&ModelOperation<M>>> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| !matches!(operation.outcome, Outcome::Failed)) {
        by_key.entry(key(&operation.call)).or_default().push(operation);
    }
    let (mut findings, mut undecided) = (Vec::new(), Vec::new());
    for (key, operations) in &by_key {
        match Search::new(model, operations).run() {
            SearchOutcome::Order => {}
            SearchOutcome::NoOrder { stuck } => {
                findings.push(format!("the history of `{key}` is not linearizable: {stuck}"));
            }
            SearchOutcome::GaveUp => undecided.push(key.to_string()),
        }
    }
    if !findings.is_empty() {
        return CheckResult::Violated(findings);
    }
    if !undecided.is_empty() {
        return CheckResult::Undecided(format!("more than {MAX_STATES_PER_KEY} states for {}", undecided.join(", ")));
    }
    // An operation without a response fits any history.
    let answered = operations.iter().filter(|operation| matches!(operation.outcome, Outcome::Known(_)));
    CheckResult::Holds { examined: answered.count() }
}

enum SearchOutcome {
    Order,
    NoOrder { stuck: String },
    GaveUp,
}

/// A set of operations of one key.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Bits(Vec<u64>);

impl Bits {
    fn set(&mut self, bit: usize) {
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    fn clear(&mut self, bit: usize) {
        self.0[bit / 64] &= !(1 << (bit % 64));
    }
}

/// The call or the return of an operation. `Search::links` holds their order.
#[derive(Clone, Copy)]
struct Event {
    operation: usize,
    returns: bool,
}

struct Search<'a, M: Model> {
    model: &'a M,
    operations: &'a [&'a ModelOperation<M>],
    /// Event `i` is node `i + 1` of `links`; node 0 is the head of the list.
    events: Vec<Event>,
    /// The node of each operation's return, if its outcome is known.
    return_of: Vec<Option<usize>>,
    /// The (previous, next) links of the list of events that have not taken effect yet.
    links: Vec<(usize, usize)>,
}

/// Marks the end of the list.
const END: usize = usize::MAX;

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, operations: &'a [&'a ModelOperation<M>]) -> Self {
        let mut timed = Vec::new();
        for (number, operation) in operations.iter().enumerate() {
            timed.push((operation.invoked, false, number));
            if matches!(operation.outcome, Outcome::Known(_)) {
                timed.push((operation.returned, true, number));
            }
        }
        // At equal times, calls sort before returns, so the operations overlap, which allows more orders.
        timed.sort_unstable();
        let events: Vec<Event> =
            timed.into_iter().map(|(_, returns, operation)| Event { operation, returns }).collect();
        let mut return_of = vec![None; operations.len()];
        for (place, event) in events.iter().enumerate().filter(|(_, event)| event.returns) {
            return_of[event.operation] = Some(place + 1);
        }
        let last = events.len();
        let links = (0..=last).map(|place| (place.wrapping_sub(1), if place == last { END } else { place + 1 }));
        Search { model, operations, return_of, links: links.collect(), events }
    }

    fn run(mut self) -> SearchOutcome {
        let mut waiting = self.return_of.iter().flatten().count();
        let mut state = self.model.initial();
        let mut done = Bits(vec![0; self.operations.len().div_ceil(64).max(1)]);
        let mut tried = HashSet::new();
        let mut taken: Vec<(usize, M::State)> = Vec::new();
        let mut furthest = (0, String::new());
        let mut place = self.links[0].1;
        while waiting > 0 {
            let event = if place == END { None } else { Some(self.events[place - 1]) };
            if let Some(Event { operation, returns: false }) = event {
                if let Some(next) = self.step(&state, operation) {
                    done.set(operation);
                    if tried.insert((done.clone(), next.clone())) {
                        if tried.len() > MAX_STATES_PER_KEY {
                            return SearchOutcome::GaveUp;
                        }
                        taken.push((place, std::mem::replace(&mut state, next)));
                        waiting -= usize::from(self.return_of[operation].is_some());
                        self.lift(place);
                        place = self.links[0].1;
                        continue;
                    }
                    done.clear(operation);
                }
                place = self.links[place].1;
                continue;
            }
            // Reached the return of an operation that has not taken effect, or the end with one pending: backtrack.
            if let Some(Event { operation, .. }) = event.filter(|_| furthest.1.is_empty() || taken.len() > furthest.0) {
                furthest = (taken.len(), self.describe(operation, &state));
            }
            let Some((back, before)) = taken.pop() else {
                return SearchOutcome::NoOrder { stuck: furthest.1 };
            };
            let operation = self.events[back - 1].operation;
            done.clear(operation);
            waiting += usize::from(self.return_of[operation].is_some());
            state = before;
            self.put_back(back);
            place = self.links[back].1;
        }
        SearchOutcome::Order
    }

    fn step(&self, state: &M::State, operation: usize) -> Option<M::State> {
        let operation = self.operations[operation];
        let answer = match &operation.outcome {
            Outcome::Known(answer) => Some(answer),
            Outcome::Failed | Outcome::Unknown => None,
        };
        self.model.step(state, &operation.call, answer)
    }

    fn describe(&self, operation: usize, state: &M::State) -> String {
        let operation = self.operations[operation];
        format!(
            "client {} sent {:?} at {} µs and received {:?} at {} µs, but the longest valid order ends in \
             state {state:?}",
            operation.client,
            operation.call,
            operation.invoked / 1000,
            operation.outcome,
            operation.returned / 1000,
        )
    }

    /// Takes the call at `place`, and its return, out of the list.
    fn lift(&mut self, place: usize) {
        self.unlink(place);
        if let Some(returns) = self.return_of[self.events[place - 1].operation] {
            self.unlink(returns);
        }
    }

    /// Undoes the last `lift`.
    fn put_back(&mut self, place: usize) {
        if let Some(returns) = self.return_of[self.events[place - 1].operation] {
            self.link(returns);
        }
        self.link(place);
    }

    fn unlink(&mut self, place: usize) {
        let (before, after) = self.links[place];
        self.links[before].1 = after;
        if after != END {
            self.links[after].0 = before;
        }
    }

    fn link(&mut self, place: usize) {
        let (before, after) = self.links[place];
        self.links[before].1 = place;
        if after != END {
            self.links[after].0 = place;
        }
    }
}
