//! Buffers the recent provisional output of app sessions, which a rollback may still retract, in the leader's memory for streaming clients.
//!
//! All sessions draw their cursors from one counter, so one cursor is also a position in the merged stream of a family. Once a rollback
//! has replaced a child, the readers above it get retractions in place of the events of that child and its descendants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use rekindle_model::directive::StreamEvent;
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::session::SessionHead;
use rekindle_model::session::provenance::Ancestor;
use rekindle_state::tables::Apps;

use crate::runtime::lock;

/// The buffer size per session. The oldest events of a session are evicted first, then those of the oldest sessions.
const SESSION_BYTES: usize = 8 << 20;
const TOTAL_BYTES: usize = 64 << 20;
/// A replaced child may still stream until its cancellation reaches it. This many are remembered for that time.
const REPLACED_CHILDREN: usize = 16_384;

/// A parent, and the id of one of its children.
type Link = (Generation, SessionId);

/// A child session that has streamed.
pub(crate) struct Descendant {
    pub(crate) id: SessionId,
    pub(crate) app: String,
    pub(crate) workflow: String,
    /// Its parent comes first.
    ancestors: Vec<Ancestor>,
}

impl Descendant {
    /// `None` unless the session is a child.
    pub(super) fn of(session: &SessionHead, apps: &Apps) -> Option<Self> {
        (!session.ancestors().is_empty()).then(|| Descendant {
            id: session.id.clone(),
            app: apps.spec_of(session).app.clone(),
            workflow: session.workflow.clone(),
            ancestors: session.ancestors().to_vec(),
        })
    }

    /// Each ancestor, with its child on the way to this session.
    fn links(&self) -> impl Iterator<Item = Link> {
        let children = std::iter::once(&self.id).chain(self.ancestors.iter().map(|ancestor| &ancestor.id));
        self.ancestors.iter().map(|ancestor| ancestor.generation).zip(children.cloned())
    }
}

#[derive(Default)]
pub(crate) struct StreamBuffers(Mutex<Buffers>);

#[derive(Default)]
struct Buffers {
    sessions: BTreeMap<Generation, Buffer>,
    bytes: usize,
    cursor: u64,
    /// Each ancestor with the latest cursor of a descendant, and that descendant. A reader thus visits only the buffers with news.
    news: BTreeSet<(Generation, u64, Generation)>,
    /// Each buffer of a descendant, under each of its links.
    below: BTreeSet<(Link, Generation)>,
    replaced: BTreeSet<Link>,
}

#[derive(Default)]
struct Buffer {
    events: VecDeque<(u64, StreamEvent)>,
    bytes: usize,
    descendant: Option<Arc<Descendant>>,
    /// Its cursor in [`Buffers::news`].
    latest: u64,
    /// This many of the nearest ancestors get `events`, and the others get `retractions`.
    shown_to: usize,
    retractions: VecDeque<(u64, StreamEvent)>,
}

fn events_after(events: &VecDeque<(u64, StreamEvent)>, cursor: u64) -> impl Iterator<Item = (u64, StreamEvent)> {
    events.range(events.partition_point(|(its, _)| *its <= cursor)..).cloned()
}

fn size(event: &StreamEvent) -> usize {
    size_of::<StreamEvent>() + event.scope.len() + event.payload.as_ref().map_or(0, |payload| payload.data.len())
}

impl Buffer {
    fn ancestors(&self) -> impl Iterator<Item = Generation> {
        self.descendant.iter().flat_map(|it| &it.ancestors).map(|ancestor| ancestor.generation)
    }

    /// The events to append for an event from an agent. A replayed item is dropped as a duplicate, or preceded by a retraction.
    fn reconcile(&self, event: StreamEvent) -> Vec<StreamEvent> {
        let earlier = self.events.iter().rev().map(|(_, earlier)| earlier);
        let mut scope = earlier.filter(|earlier| earlier.role == event.role && earlier.scope == event.scope).peekable();
        let count = scope.peek().map_or(0, |last| last.index + u64::from(last.payload.is_some()));
        if event.payload.is_none() || event.index >= count {
            return vec![event];
        }
        if event.scope.is_empty() && scope.find(|earlier| earlier.index == event.index) == Some(&event) {
            return Vec::new();
        }
        vec![StreamEvent { payload: None, ..event.clone() }, event]
    }
}

impl Buffers {
    fn open(&mut self, session: Generation, descendant: Option<Descendant>) {
        let links: Vec<Link> = descendant.iter().flat_map(Descendant::links).collect();
        let shown_to = links.iter().position(|link| self.replaced.contains(link)).unwrap_or(links.len());
        // The indexes repeat each link.
        let bytes = links.iter().map(|(_, id)| 2 * (size_of::<Link>() + id.0.len())).sum();
        self.bytes += bytes;
        self.below.extend(links.into_iter().map(|link| (link, session)));
        self.sessions
            .insert(session, Buffer { bytes, descendant: descendant.map(Arc::new), shown_to, ..Buffer::default() });
    }

    /// Tells the readers of its ancestors that the buffer has events up to the present cursor.
    fn announce(&mut self, session: Generation) {
        let Some(buffer) = self.sessions.get_mut(&session) else { return };
        let before = std::mem::replace(&mut buffer.latest, self.cursor);
        for ancestor in buffer.ancestors() {
            self.news.remove(&(ancestor, before, session));
            self.news.insert((ancestor, self.cursor, session));
        }
    }

    fn remove(&mut self, session: Generation) {
        let Some(buffer) = self.sessions.remove(&session) else { return };
        self.bytes -= buffer.bytes;
        for link in buffer.descendant.iter().flat_map(|it| it.links()) {
            self.news.remove(&(link.0, buffer.latest, session));
            self.below.remove(&(link, session));
        }
    }

    /// Retracts a buffer's values for this ancestor and those above it, and returns those ancestors.
    fn retract(&mut self, session: Generation, ancestor: Generation) -> Vec<Generation> {
        let Some(buffer) = self.sessions.get_mut(&session) else { return Vec::new() };
        let Some(level) = buffer.ancestors().take(buffer.shown_to).position(|it| it == ancestor) else {
            return Vec::new();
        };
        buffer.shown_to = level;
        let scopes: BTreeSet<_> = buffer.events.iter().map(|(_, event)| (&event.role, &event.scope)).collect();
        for (role, scope) in scopes {
            self.cursor += 1;
            let retraction = StreamEvent { role: role.clone(), scope: scope.clone(), index: 0, payload: None };
            buffer.retractions.push_back((self.cursor, retraction));
        }
        let readers = buffer.ancestors().skip(level).collect();
        self.announce(session);
        readers
    }
}

impl StreamBuffers {
    /// `descendant` describes the session if this is its first event.
    pub(super) fn push(
        &self,
        session: Generation,
        event: StreamEvent,
        now: EntryTime,
        descendant: impl FnOnce() -> Option<Descendant>,
    ) {
        let mut buffers = lock(&self.0);
        if !buffers.sessions.contains_key(&session) {
            buffers.open(session, descendant());
        }
        let Buffers { sessions, bytes, cursor, .. } = &mut *buffers;
        let buffer = sessions.entry(session).or_default();
        *bytes -= buffer.bytes;
        for event in buffer.reconcile(event) {
            // Cursors follow the cluster's time, so that they continue to grow on the next leader.
            *cursor = (*cursor + 1).max(now.0 * 1_000);
            buffer.bytes += size(&event);
            buffer.events.push_back((*cursor, event));
        }
        while buffer.bytes > SESSION_BYTES
            && let Some((_, oldest)) = buffer.events.pop_front()
        {
            buffer.bytes -= size(&oldest);
        }
        *bytes += buffer.bytes;
        buffers.announce(session);
        while buffers.bytes > TOTAL_BYTES {
            let Some(oldest) = buffers.sessions.keys().copied().find(|other| *other != session) else { break };
            buffers.remove(oldest);
        }
    }

    pub(super) fn remove(&self, session: Generation) {
        lock(&self.0).remove(session);
    }

    /// Takes a child and its descendants out of the streams of its ancestors. Returns the ancestors whose readers have news.
    pub(super) fn replace_child(&self, parent: Generation, child: SessionId) -> BTreeSet<Generation> {
        let mut buffers = lock(&self.0);
        let link = (parent, child);
        let range = (link.clone(), Generation(0))..=(link.clone(), Generation(u64::MAX));
        let sessions: Vec<Generation> = buffers.below.range(range).map(|(_, session)| *session).collect();
        if buffers.replaced.len() >= REPLACED_CHILDREN {
            buffers.replaced.pop_first();
        }
        buffers.replaced.insert(link);
        sessions.into_iter().flat_map(|session| buffers.retract(session, parent)).collect()
    }

    pub(crate) fn after(&self, session: Generation, cursor: u64) -> Vec<(u64, StreamEvent)> {
        let buffers = lock(&self.0);
        buffers.sessions.get(&session).map_or_default(|buffer| events_after(&buffer.events, cursor).collect())
    }

    /// The events of a session and its descendants, in the order of their cursors. The session's own have no descendant.
    pub(crate) fn of_family(&self, root: Generation, cursor: u64) -> Vec<(u64, Option<Arc<Descendant>>, StreamEvent)> {
        let buffers = lock(&self.0);
        let own = buffers.sessions.get(&root).into_iter().flat_map(|buffer| events_after(&buffer.events, cursor));
        let mut all: Vec<_> = own.map(|(cursor, event)| (cursor, None, event)).collect();
        let news = buffers.news.range((root, cursor, Generation(u64::MAX))..=(root, u64::MAX, Generation(u64::MAX)));
        for buffer in news.filter_map(|(.., session)| buffers.sessions.get(session)) {
            let is_shown = buffer.ancestors().take(buffer.shown_to).any(|ancestor| ancestor == root);
            let events = events_after(if is_shown { &buffer.events } else { &buffer.retractions }, cursor);
            all.extend(events.map(|(cursor, event)| (cursor, buffer.descendant.clone(), event)));
        }
        drop(buffers);
        all.sort_by_key(|(cursor, ..)| *cursor);
        all
    }
}

#[cfg(test)]
mod tests {
    use rekindle_model::values::payload::Payload;

    use super::*;

    /// The events that a reader sees after an agent sends these (scope, index, value) items; `-` is a retraction.
    fn seen(events: &[(&str, u64, &str)]) -> String {
        let buffers = StreamBuffers::default();
        for &(scope, index, value) in events {
            let payload = (value != "-").then(|| Payload::json(value));
            let event = StreamEvent { role: "a".into(), scope: scope.into(), index, payload };
            buffers.push(Generation(1), event, EntryTime(1), || None);
        }
        let show = |(_, event): (u64, StreamEvent)| match event.payload {
            Some(payload) => String::from_utf8_lossy(&payload.data).into_owned(),
            None => format!("-{}", event.index),
        };
        buffers.after(Generation(1), 0).into_iter().map(show).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_replayed_item_is_dropped_and_a_changed_one_retracts() {
        assert_eq!(seen(&[("", 0, "a"), ("", 1, "b"), ("", 0, "a"), ("", 1, "b"), ("", 2, "c")]), "a b c");
        assert_eq!(seen(&[("", 0, "a"), ("", 1, "b"), ("", 1, "x"), ("", 2, "c")]), "a b -1 x c");
    }

    /// Streams one value from the first of these sessions, which descends from the others. A session's id is its generation.
    fn emit(buffers: &StreamBuffers, line: &[u64], index: u64) {
        let ancestor = |number: &u64| Ancestor { id: SessionId(number.to_string()), generation: Generation(*number) };
        let descendant = Descendant {
            id: SessionId(line[0].to_string()),
            app: String::new(),
            workflow: String::new(),
            ancestors: line[1..].iter().map(ancestor).collect(),
        };
        let event = StreamEvent { role: "a".into(), scope: String::new(), index, payload: Some(Payload::json("0")) };
        buffers.push(Generation(line[0]), event, EntryTime(0), || (line.len() > 1).then_some(descendant));
    }

    /// The sessions of the events in a family's stream; `-` marks a retraction.
    fn merged(buffers: &StreamBuffers, root: u64, cursor: u64) -> String {
        let mut shown = Vec::new();
        for (_, descendant, event) in buffers.of_family(Generation(root), cursor) {
            let id = descendant.map_or_else(|| root.to_string(), |it| it.id.0.clone());
            shown.push(if event.payload.is_some() { id } else { format!("-{id}") });
        }
        shown.join(" ")
    }

    #[test]
    fn a_family_is_merged_in_order_from_any_cursor() {
        let buffers = StreamBuffers::default();
        for (line, index) in [(&[3, 2, 1][..], 0), (&[1], 0), (&[9, 8], 0), (&[2, 1], 0), (&[3, 2, 1], 1)] {
            emit(&buffers, line, index);
        }
        assert_eq!(merged(&buffers, 1, 0), "3 1 2 3");
        assert_eq!(merged(&buffers, 1, 4), "3");
        assert_eq!(merged(&buffers, 2, 0), "3 2 3");
        assert_eq!(merged(&buffers, 1, u64::MAX), "");
        buffers.remove(Generation(3));
        assert_eq!(merged(&buffers, 1, 0), "1 2");
    }

    #[test]
    fn a_replaced_child_is_retracted_only_for_the_readers_above_it() {
        let buffers = StreamBuffers::default();
        for line in [&[2, 1][..], &[3, 2, 1], &[4, 1]] {
            emit(&buffers, line, 0);
        }
        assert_eq!(buffers.replace_child(Generation(1), SessionId("2".into())), [Generation(1)].into());
        assert!(buffers.replace_child(Generation(1), SessionId("2".into())).is_empty());
        emit(&buffers, &[3, 2, 1], 1);
        emit(&buffers, &[5, 2, 1], 0);
        assert_eq!(merged(&buffers, 1, 0), "4 -2 -3");
        assert_eq!(merged(&buffers, 2, 0), "2 3 3 5");
    }

    #[test]
    fn a_step_that_runs_again_retracts_its_items_once() {
        assert_eq!(seen(&[("s", 0, "a"), ("s", 1, "b"), ("s", 0, "a")]), "a b -0 a");
        assert_eq!(seen(&[("s", 0, "a"), ("s", 0, "-"), ("s", 0, "a")]), "a -0 a");
    }
}
