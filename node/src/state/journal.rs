//! The latest events of all sessions, in log order.
//!
//! The journal is not replicated, but is the same on all nodes as far back as it reaches, because each records the
//! events of the entries that it applies. A node that starts from a snapshot has no earlier events.
//!
//! Invariant: it holds every event of every entry after `complete_after`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rekindle_statemachine::events::EmittedEvent;
use rekindle_statemachine::limits::PROTOCOLS;

/// The most events that are kept.
const MAX_EVENTS: usize = 16_384;
/// Events per read. A read is extended to include all events of its last entry.
const BATCH_SIZE: usize = 64;

/// An event with the index of its entry.
pub(crate) type IndexedEvent = (u64, Arc<EmittedEvent>);

#[derive(Default)]
pub(crate) struct Journal {
    events: VecDeque<IndexedEvent>,
    /// The number of events that keep each protocol image in memory, even if the protocol has been deleted.
    images: BTreeMap<usize, usize>,
    complete_after: u64,
}

/// The events up to and including this entry have been discarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Compacted(pub(crate) u64);

/// The memory address of the event's protocol image.
fn image_of(event: &EmittedEvent) -> usize {
    std::ptr::from_ref(event.image()).addr()
}

impl Journal {
    /// An empty journal for a state that includes the entries up to `index`.
    pub(crate) fn beginning_after(index: u64) -> Self {
        Journal { complete_after: index, ..Journal::default() }
    }

    pub(crate) fn note(&mut self, index: u64, emitted: Vec<EmittedEvent>) {
        for event in emitted {
            *self.images.entry(image_of(&event)).or_default() += 1;
            self.events.push_back((index, Arc::new(event)));
        }
        while self.events.len() > MAX_EVENTS || self.images.len() > PROTOCOLS {
            let Some((index, event)) = self.events.pop_front() else { break };
            self.complete_after = index;
            if let Entry::Occupied(mut events) = self.images.entry(image_of(&event)) {
                *events.get_mut() -= 1;
                if *events.get() == 0 {
                    events.remove();
                }
            }
        }
    }

    /// The next batch of events after the entry at `index`.
    pub(crate) fn after(&self, index: u64) -> Result<Vec<IndexedEvent>, Compacted> {
        if index < self.complete_after {
            return Err(Compacted(self.complete_after));
        }
        let first = self.events.partition_point(|(at, _)| *at <= index);
        let last = self.events.get(first + BATCH_SIZE).map_or(u64::MAX, |(at, _)| *at);
        Ok(self.events.range(first..).take_while(|(at, _)| *at <= last).cloned().collect())
    }
}
