//! The latest events of all sessions, in log order.
//!
//! The journal is not replicated, but is the same on all nodes as far back as it reaches, because each records the
//! events of the entries that it applies. A node that starts from a snapshot has no earlier events.
//!
//! Each kind of session has its own window, so that the many events of apps do not displace those of deployment files.
//!
//! Invariant: a window holds every event of its kind of every entry after `complete_after`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rekindle_statemachine::apps::events::{AppEvent, Kind};
use rekindle_statemachine::apps::model::Tombstone;
use rekindle_statemachine::events::EmittedEvent;
use rekindle_statemachine::limits::PROTOCOLS;

/// The most events that a window keeps.
const MAX_EVENTS: usize = 16_384;
/// Events per read. A read is extended to include all events of its last entry.
const BATCH_SIZE: usize = 64;

pub(crate) enum Event {
    Deployment(Arc<EmittedEvent>),
    App(Arc<AppEvent>),
}

/// An event with the index of its entry.
pub(crate) type IndexedEvent = (u64, Event);

pub(crate) struct Journal {
    deployments: Window<EmittedEvent>,
    apps: Window<AppEvent>,
    /// The number of events that keep each protocol image in memory, even if the protocol has been deleted.
    images: BTreeMap<usize, usize>,
}

struct Window<T> {
    events: VecDeque<(u64, Arc<T>)>,
    complete_after: u64,
}

/// The events up to and including this entry have been discarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Compacted(pub(crate) u64);

/// The memory address of the event's protocol image.
fn image_of(event: &EmittedEvent) -> usize {
    std::ptr::from_ref(event.image()).addr()
}

impl<T> Window<T> {
    fn beginning_after(index: u64) -> Self {
        Window { events: VecDeque::new(), complete_after: index }
    }

    fn discard_oldest(&mut self) -> Option<Arc<T>> {
        let (index, event) = self.events.pop_front()?;
        self.complete_after = index;
        Some(event)
    }

    fn after(&self, index: u64) -> impl Iterator<Item = (u64, &Arc<T>)> {
        self.events.range(self.events.partition_point(|(at, _)| *at <= index)..).map(|(at, event)| (*at, event))
    }

    /// The last entry of the batch that follows the entry at `index`.
    fn batch_end(&self, index: u64) -> u64 {
        self.after(index).nth(BATCH_SIZE).map_or(u64::MAX, |(at, _)| at)
    }
}

impl Journal {
    /// An empty journal for a state that includes the entries up to `index`.
    pub(crate) fn beginning_after(index: u64) -> Self {
        let (deployments, apps) = (Window::beginning_after(index), Window::beginning_after(index));
        Journal { deployments, apps, images: BTreeMap::new() }
    }

    pub(crate) fn note(&mut self, index: u64, emitted: Vec<EmittedEvent>, of_apps: Vec<Arc<AppEvent>>) {
        for event in emitted {
            *self.images.entry(image_of(&event)).or_default() += 1;
            self.deployments.events.push_back((index, Arc::new(event)));
        }
        while self.deployments.events.len() > MAX_EVENTS || self.images.len() > PROTOCOLS {
            let Some(event) = self.deployments.discard_oldest() else { break };
            if let Entry::Occupied(mut events) = self.images.entry(image_of(&event)) {
                *events.get_mut() -= 1;
                if *events.get() == 0 {
                    events.remove();
                }
            }
        }
        self.apps.events.extend(of_apps.into_iter().map(|event| (index, event)));
        while self.apps.events.len() > MAX_EVENTS {
            self.apps.discard_oldest();
        }
    }

    /// Removes the texts from the events of these sessions.
    pub(crate) fn erase(&mut self, sessions: &[Tombstone]) {
        let erased: BTreeSet<_> = sessions.iter().map(|session| session.generation).collect();
        for (_, event) in self.apps.events.iter_mut().filter(|(_, event)| erased.contains(&event.generation)) {
            match &mut Arc::make_mut(event).kind {
                Kind::Recovery { cause: text, .. }
                | Kind::Paused { reason: text }
                | Kind::Ended { reason: text, .. } => text.clear(),
                Kind::Started | Kind::Running(_) | Kind::Waiting | Kind::Continued => {}
            }
        }
    }

    /// The next batch of events after the entry at `index`.
    pub(crate) fn after(&self, index: u64, with_apps: bool) -> Result<Vec<IndexedEvent>, Compacted> {
        let apps = Some(&self.apps).filter(|_| with_apps);
        let complete_after = self.deployments.complete_after.max(apps.map_or(0, |apps| apps.complete_after));
        if index < complete_after {
            return Err(Compacted(complete_after));
        }
        let last = self.deployments.batch_end(index).min(apps.map_or(u64::MAX, |apps| apps.batch_end(index)));
        let deployments = self.deployments.after(index).take_while(|(at, _)| *at <= last);
        let apps = apps.into_iter().flat_map(|apps| apps.after(index)).take_while(|(at, _)| *at <= last);
        let mut events: Vec<_> = deployments.map(|(at, event)| (at, Event::Deployment(Arc::clone(event)))).collect();
        events.extend(apps.map(|(at, event)| (at, Event::App(Arc::clone(event)))));
        events.sort_by_key(|(at, _)| *at);
        Ok(events)
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::ids::{Generation, SessionId};

    use super::*;

    #[test]
    fn the_events_of_apps_compact_only_the_watches_that_include_them() {
        let (id, generation) = (SessionId("s".to_owned()), Generation(1));
        let event = Arc::new(AppEvent { id, generation, app: "shop".to_owned(), at_ms: 0, kind: Kind::Started });
        let mut journal = Journal::beginning_after(0);
        for index in 1..=MAX_EVENTS as u64 {
            journal.note(index, Vec::new(), vec![Arc::clone(&event); 2]);
        }
        let (oldest, count) = (MAX_EVENTS as u64 / 2, |index, apps| journal.after(index, apps).map(|it| it.len()));
        assert_eq!(count(0, false), Ok(0));
        assert_eq!(count(oldest - 1, true), Err(Compacted(oldest)));
        assert_eq!(count(oldest, true), Ok(BATCH_SIZE + 2), "a batch ends with a whole entry");
    }
}
