//! Reads from the history store the facts ([`Lookups`]) that a command needs, before this node proposes the command.
//!
//! The state keeps each change of the index until no entry is in flight whose lookups could have missed it. This module tracks those
//! entries, and passes the oldest one's position on with each new entry.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use rekindle_model::ids::EntryTime;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::{Lookups, Query};

use super::HistoryStore;
use crate::runtime::lock;
use crate::runtime::threads::run_blocking;

/// The state keeps at most this many changes for a slow entry, which is refused beyond that and must be retried.
const MAX_RETAINED_CHANGES: u64 = 1 << 16;
/// A batch with more reads uses [`run_blocking`].
const MAX_INLINE_READS: usize = 16;

/// The number of batches in flight, by the [sequence](Query::sequence) of their queries.
#[derive(Clone, Default)]
pub(crate) struct InFlight(Arc<Mutex<BTreeMap<u64, usize>>>);

/// Keeps the lookups of a batch valid until it is dropped.
pub(crate) struct Hold {
    in_flight: InFlight,
    sequence: u64,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut batches = lock(&self.in_flight.0);
        if let Some(others) = batches.remove(&self.sequence).map(|count| count - 1).filter(|others| *others > 0) {
            batches.insert(self.sequence, others);
        }
    }
}

impl InFlight {
    /// Registers a batch. Also returns the number of changes that the state may drop.
    fn hold(&self, sequence: u64) -> (Hold, u64) {
        let mut batches = lock(&self.0);
        *batches.entry(sequence).or_default() += 1;
        let oldest = batches.range(sequence.saturating_sub(MAX_RETAINED_CHANGES)..).next();
        (Hold { in_flight: self.clone(), sequence }, oldest.map_or(sequence, |(oldest, _)| *oldest))
    }

    /// The lookups for each command of a batch.
    pub(crate) fn look_up<'a>(
        &self,
        store: &HistoryStore,
        commands: impl IntoIterator<Item = &'a EntryCommand>,
        now: EntryTime,
    ) -> io::Result<(Vec<Option<Lookups>>, Option<Hold>)> {
        // Register under the state's lock, or a batch that reads a later state could release too much.
        let (queries, registered) = store.replica.with_machine(|state, _| {
            let queries = state.queries(commands);
            let registered = queries.iter().flatten().next().map(|query| self.hold(query.sequence()));
            (queries, registered)
        });
        let (hold, release) = registered.unzip();
        let reads: usize = queries.iter().flatten().map(Query::reads).sum();
        let run = |query: Option<Query>| query.map(|query| query.run(store, now, release.unwrap_or(0))).transpose();
        let read = || queries.into_iter().map(run).collect::<io::Result<_>>();
        Ok((if reads > MAX_INLINE_READS { run_blocking(read) } else { read() }?, hold.filter(|_| reads > 0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_released_up_to_the_oldest_batch_unless_it_is_too_old() {
        let in_flight = InFlight::default();
        let (first, second) = (in_flight.hold(5), in_flight.hold(5));
        assert_eq!(in_flight.hold(9).1, 5);
        drop(first);
        assert_eq!(in_flight.hold(9).1, 5);
        assert_eq!(in_flight.hold(6 + MAX_RETAINED_CHANGES).1, 6 + MAX_RETAINED_CHANGES);
        drop(second);
        assert_eq!(in_flight.hold(9).1, 9);
        assert!(lock(&in_flight.0).is_empty());
    }
}
