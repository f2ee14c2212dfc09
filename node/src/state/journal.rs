//! Buffers the latest events of all sessions in memory, in log order, for clients that watch sessions. It is not a role's replay journal.
//!
//! The journal is not replicated, but is the same on all nodes as far back as it reaches, because each records the
//! events of the entries that it applies. A node that starts from a snapshot has no earlier events.
//!
//! Invariant: the journal holds every event of every entry after `complete_after`.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rekindle_model::command::Tombstone;
use rekindle_model::effect::{Kind, SessionEvent};

/// The most events that the journal keeps.
const MAX_EVENTS: usize = 16_384;
/// Events per read. A read is extended to include all events of its last entry.
const BATCH_SIZE: usize = 64;

/// An event with the index of its entry.
pub(crate) type IndexedEvent = (u64, Arc<SessionEvent>);

pub(crate) struct Journal {
    events: VecDeque<IndexedEvent>,
    complete_after: u64,
}

/// The events up to and including this entry have been discarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Compacted(pub(crate) u64);

impl Journal {
    /// An empty journal for a state that includes the entries up to `index`.
    pub(crate) fn beginning_after(index: u64) -> Self {
        Journal { events: VecDeque::new(), complete_after: index }
    }

    pub(crate) fn note(&mut self, index: u64, events: Vec<Arc<SessionEvent>>) {
        self.events.extend(events.into_iter().map(|event| (index, event)));
        let surplus = self.events.len().saturating_sub(MAX_EVENTS);
        if let Some((discarded, _)) = self.events.drain(..surplus).next_back() {
            self.complete_after = discarded;
        }
    }

    /// Removes the texts from the events of these sessions.
    pub(crate) fn erase(&mut self, sessions: &[Tombstone]) {
        let erased: BTreeSet<_> = sessions.iter().map(|session| session.generation).collect();
        for (_, event) in self.events.iter_mut().filter(|(_, event)| erased.contains(&event.generation)) {
            match &mut Arc::make_mut(event).kind {
                Kind::Recovery { cause: text, .. }
                | Kind::Paused { reason: text }
                | Kind::Ended { reason: text, .. } => text.clear(),
                Kind::Started | Kind::Running(_) | Kind::Waiting | Kind::Continued => {}
            }
        }
    }

    /// The next batch of events after the entry at `index`.
    pub(crate) fn after(&self, index: u64) -> Result<Vec<IndexedEvent>, Compacted> {
        if index < self.complete_after {
            return Err(Compacted(self.complete_after));
        }
        let later = self.events.range(self.events.partition_point(|(at, _)| *at <= index)..);
        let last = later.clone().nth(BATCH_SIZE).map_or(u64::MAX, |(at, _)| *at);
        Ok(later.take_while(|(at, _)| *at <= last).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use rekindle_model::ids::{Generation, SessionId};

    use super::*;

    #[test]
    fn a_read_returns_whole_entries_or_reports_that_they_were_discarded() {
        let (id, generation) = (SessionId("s".to_owned()), Generation(1));
        let event = Arc::new(SessionEvent { id, generation, app: "shop".to_owned(), at_ms: 0, kind: Kind::Started });
        let mut journal = Journal::beginning_after(0);
        for index in 1..=MAX_EVENTS as u64 {
            journal.note(index, vec![Arc::clone(&event); 2]);
        }
        let oldest = MAX_EVENTS as u64 / 2;
        let count = |index| journal.after(index).map(|events| events.len());
        assert_eq!(count(oldest - 1), Err(Compacted(oldest)));
        assert_eq!(count(oldest), Ok(BATCH_SIZE + 2));
    }
}
