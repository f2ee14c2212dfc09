//! The newest events of all sessions, in the order of the log.
//!
//! It is no part of the replicated state, and yet the same on all nodes as far back as it reaches: each writes down what its entries
//! did. A node that begins with a snapshot knows nothing of what came before that.
//!
//! Invariant: of each entry after `complete_after`, every event is here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rekindle_statemachine::events::EmittedEvent;
use rekindle_statemachine::limits::PROTOCOLS;

/// Events that are kept.
const MAX_EVENTS: usize = 16_384;
/// Events that are read at once, and the rest of the last one's entry.
const BATCH_SIZE: usize = 64;

/// An event with the index of its entry.
pub(crate) type IndexedEvent = (u64, Arc<EmittedEvent>);

#[derive(Default)]
pub(crate) struct Journal {
    events: VecDeque<IndexedEvent>,
    /// How many of them keep each protocol in memory, which may be deleted by now.
    images: BTreeMap<usize, usize>,
    complete_after: u64,
}

/// Events are forgotten, up to those of this entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Compacted(pub(crate) u64);

/// The address of its protocol.
fn image_of(event: &EmittedEvent) -> usize {
    std::ptr::from_ref(event.image()).addr()
}

impl Journal {
    /// Of a state that holds the entries up to `index`.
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

    /// The events of the next entries after `index` that have any.
    pub(crate) fn after(&self, index: u64) -> Result<Vec<IndexedEvent>, Compacted> {
        if index < self.complete_after {
            return Err(Compacted(self.complete_after));
        }
        let first = self.events.partition_point(|(at, _)| *at <= index);
        let last = self.events.get(first + BATCH_SIZE).map_or(u64::MAX, |(at, _)| *at);
        Ok(self.events.range(first..).take_while(|(at, _)| *at <= last).cloned().collect())
    }
}
