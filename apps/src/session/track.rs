//! One role's journal and the monitor's position in it. A new instance rewinds to the checkpoint and follows the recorded events; at
//! their end it is live, and what it does is appended.

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Direction, Edge, Image, Machine, RoleId};
use rekindle_statemachine::apps::journal::{Checkpoint, Event, Journal, Progress, Verdict};
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::ids::EntryTime;

/// Of a larger payload, only so many bytes at each end are compared on replay.
const DIGEST_BYTES: usize = 32 << 10;

#[derive(Debug)]
pub(super) struct Track {
    pub(super) role: RoleId,
    base: Progress,
    /// The state that was saved at `base`.
    saved: Option<Payload>,
    events: Vec<Event>,
    event_bytes: usize,
    pub(super) progress: Progress,
}

impl Track {
    pub(super) fn new(role: RoleId, machine: &Machine, journal: Journal, started: EntryTime) -> Self {
        let start = || Progress {
            position: 0,
            state: machine.initial,
            sent: Counts::default(),
            received: Counts::default(),
            outputs: 0,
            streamed: 0,
            now: started,
        };
        let (base, saved) = journal.checkpoint.map_or_else(|| (start(), None), |it| (it.progress, Some(it.state)));
        let event_bytes = journal.events.iter().map(Event::bytes).sum();
        Track { role, progress: base.clone(), base, saved, events: journal.events, event_bytes }
    }

    pub(super) fn rewind(&mut self) {
        self.progress = self.base.clone();
    }

    pub(super) fn base(&self) -> &Progress {
        &self.base
    }

    pub(super) fn saved(&self) -> Option<&Payload> {
        self.saved.as_ref()
    }

    /// Events since the checkpoint.
    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.event_bytes
    }

    /// The position after the last event that was progress. Failed attempts and the pauses between them are not.
    pub(super) fn achieved(&self) -> u64 {
        let is_progress = |event: &Event| match event {
            Event::Step(outcome) => outcome.verdict == Verdict::Ok,
            event => !matches!(event, Event::Fired(_)),
        };
        self.base.position + self.events.iter().rposition(is_progress).map_or(0, |at| at as u64 + 1)
    }

    /// The event that the instance has to repeat next; `None` if it is live.
    pub(super) fn recorded(&self) -> Option<&Event> {
        self.events.get(usize::try_from(self.progress.position - self.base.position).ok()?)
    }

    /// Moves past the recorded event, or past this new one.
    pub(super) fn pass(&mut self, new: Option<Event>) {
        self.event_bytes += new.as_ref().map_or(0, Event::bytes);
        self.events.extend(new);
        self.progress.position += 1;
    }

    pub(super) fn advance_clock(&mut self, to: EntryTime) -> u64 {
        self.progress.now = self.progress.now.max(to);
        self.progress.now.0
    }

    /// Makes a checkpoint the base, and drops the events before it.
    pub(super) fn commit(&mut self, checkpoint: &Checkpoint) {
        let passed = usize::try_from(checkpoint.progress.position - self.base.position).unwrap_or(usize::MAX);
        self.event_bytes -= self.events.drain(..passed).map(|event| event.bytes()).sum::<usize>();
        (self.base, self.saved) = (checkpoint.progress.clone(), Some(checkpoint.state.clone()));
    }

    /// What the protocol allows next.
    pub(super) fn edges<'a>(&self, image: &'a Image) -> &'a [Edge] {
        let state = image.machine(self.role).and_then(|machine| machine.state(self.progress.state));
        state.map_or(&[], |state| &state.edges)
    }

    /// Takes an edge, and returns the number of its message in its channel.
    pub(super) fn follow(&mut self, edge: &Edge) -> u64 {
        self.progress.state = edge.to;
        let counts = match edge.action.direction {
            Direction::Send => &mut self.progress.sent,
            Direction::Receive => &mut self.progress.received,
        };
        counts.add(edge.action.peer);
        counts.get(edge.action.peer)
    }

    /// What the protocol allows next, for an error message.
    pub(super) fn expected(&self, image: &Image) -> String {
        let edges: Vec<String> = self.edges(image).iter().map(|edge| describe(image, edge)).collect();
        if edges.is_empty() { "return".to_owned() } else { edges.join(" or ") }
    }
}

pub(super) fn describe(image: &Image, edge: &Edge) -> String {
    let (label, peer) = (&edge.action.label, image.role_name(edge.action.peer));
    match edge.action.direction {
        Direction::Send => format!("send `{label}` to `{peer}`"),
        Direction::Receive => format!("receive `{label}` from `{peer}`"),
    }
}

pub(super) fn digest(payload: &Payload) -> u64 {
    let (head, rest) = payload.data.split_at(payload.data.len().min(DIGEST_BYTES));
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(payload.data.len() as u64).to_le_bytes());
    hasher.update(head).update(&rest[rest.len().saturating_sub(DIGEST_BYTES)..]);
    u64::from_le_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}
