//! The recent provisional output of application sessions, in the leader's memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

use rekindle_statemachine::apps::directive::StreamEvent;
use rekindle_statemachine::ids::{EntryTime, Generation};

use crate::runtime::lock;

/// The buffer size per session. The oldest events of a session are evicted first, then those of the oldest sessions.
const SESSION_BYTES: usize = 8 << 20;
const TOTAL_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct StreamBuffers(Mutex<Buffers>);

#[derive(Default)]
struct Buffers {
    sessions: BTreeMap<Generation, Buffer>,
    bytes: usize,
    cursor: u64,
}

#[derive(Default)]
struct Buffer {
    events: VecDeque<(u64, StreamEvent)>,
    bytes: usize,
}

fn size(event: &StreamEvent) -> usize {
    size_of::<StreamEvent>() + event.scope.len() + event.payload.as_ref().map_or(0, |payload| payload.data.len())
}

impl Buffer {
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

impl StreamBuffers {
    pub(crate) fn push(&self, session: Generation, event: StreamEvent, now: EntryTime) {
        let Buffers { sessions, bytes, cursor } = &mut *lock(&self.0);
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
        while *bytes > TOTAL_BYTES
            && let Some(oldest) = sessions.keys().copied().find(|other| *other != session)
        {
            *bytes -= sessions.remove(&oldest).map_or(0, |buffer| buffer.bytes);
        }
    }

    pub(crate) fn after(&self, session: Generation, cursor: u64) -> Vec<(u64, StreamEvent)> {
        let buffers = lock(&self.0);
        let Some(Buffer { events, .. }) = buffers.sessions.get(&session) else { return Vec::new() };
        events.range(events.partition_point(|(its, _)| *its <= cursor)..).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::apps::payload::Payload;

    use super::*;

    /// The events that a reader sees after an agent sends these (scope, index, value) items; `-` is a retraction.
    fn seen(events: &[(&str, u64, &str)]) -> String {
        let buffers = StreamBuffers::default();
        for &(scope, index, value) in events {
            let payload = (value != "-").then(|| Payload::json(value));
            let event = StreamEvent { role: "a".into(), scope: scope.into(), index, payload };
            buffers.push(Generation(1), event, EntryTime(1));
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

    #[test]
    fn a_step_that_runs_again_retracts_its_items_once() {
        assert_eq!(seen(&[("s", 0, "a"), ("s", 1, "b"), ("s", 0, "a")]), "a b -0 a");
        assert_eq!(seen(&[("s", 0, "a"), ("s", 0, "-"), ("s", 0, "a")]), "a -0 a");
    }
}
