//! Simulated worker processes, which can play a role of any protocol.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::{Direction, Edge, Image, RoleId, StateId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_wire::json_lines::{OfferedState, WorkerLine};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::invariants::{broken, outputs};
use super::outside::{ExternalSystem, StepProgress, StepStatus};
use super::protocols::Protocol;
use super::truth::{GroundTruth, Payload, RoleEvent};

/// Events between the checkpoints of a program that checkpoints often.
const FREQUENT_CHECKPOINT_EVENTS: usize = 3;
/// A program follows the shortest path to its end for at most this many events, and then chooses randomly. The path may
/// depend on a choice by another role whose own shortest path depends on this role's choice.
const MAX_SHORTEST_PATH_EVENTS: usize = 400;

/// The behaviour shared by all processes of a role.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoleBehaviour {
    pub(super) mode: Mode,
    /// Whether it has no state at a border.
    pub(super) fresh: bool,
    pub(super) saves: CheckpointPolicy,
    /// The number of events after which it takes the shortest path to its end.
    pub(super) enough: usize,
    /// Whether it has occasional external side effects.
    pub(super) acts_outside: bool,
}

/// When a program checkpoints, if its mode uses checkpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointPolicy {
    /// When requested, as the client libraries do.
    AtBorders,
    /// Every few events, in any state.
    Often,
    Never,
}

/// The request for which a process awaits a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingRequest {
    Nothing,
    Message,
    Border,
}

impl RoleBehaviour {
    /// Whether it can start at a position without any saved state.
    pub(super) fn knows_nothing(&self) -> bool {
        match self.mode {
            Mode::Stateless => true,
            Mode::Checkpoint | Mode::Replay => self.fresh,
            Mode::Restart => false,
        }
    }
}

/// One process.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) role: RoleId,
    pub(super) incarnation: u64,
    character: RoleBehaviour,
    state: StateId,
    /// The number of events of its role that it has performed or inherited.
    at: usize,
    memory: u32,
    counts: BTreeMap<(Direction, RoleId), u32>,
    asked: PendingRequest,
    errand: StepProgress,
    /// The position of its last border request. `saved` is the position of its last checkpoint.
    border: Option<usize>,
    saved: usize,
    /// Lines that it has written and the agent has not read.
    pub(super) output: VecDeque<WorkerLine>,
    /// The process hangs.
    pub(super) stalled: bool,
}

/// A line sent to a worker.
#[derive(Deserialize)]
pub(super) struct IncomingLine<'a> {
    #[serde(rename = "type")]
    pub(super) kind: &'a str,
    #[serde(borrow)]
    from: Option<&'a str>,
    #[serde(borrow)]
    label: Option<&'a str>,
    payload: Option<u64>,
    save: Option<bool>,
    again: Option<bool>,
    pub(super) position: Option<u64>,
    #[serde(borrow)]
    state: Option<&'a str>,
    result: Option<u64>,
}

impl Program {
    /// Creates a process that resumes after the first `base` events of its role.
    pub(super) fn new(
        image: &Image,
        role: RoleId,
        incarnation: u64,
        character: RoleBehaviour,
        truth: &GroundTruth,
        base: usize,
    ) -> Self {
        let before = &truth.deeds(role)[..base];
        let mut counts = BTreeMap::new();
        for deed in before {
            *counts.entry((deed.direction, deed.peer)).or_default() += 1;
        }
        let errand = before.last().filter(|deed| deed.direction == Direction::Receive && character.acts_outside);
        Program {
            role,
            incarnation,
            character,
            state: before.last().map_or(image.machines[role.index()].initial, |deed| deed.after),
            at: base,
            memory: before.last().map_or(0, |deed| deed.memory),
            counts,
            asked: PendingRequest::Nothing,
            // The checkpoint may predate the step that follows its last event.
            errand: errand.map_or(StepProgress::None, |deed| StepProgress::after(deed.peer, deed.payload.index)),
            border: None,
            saved: base,
            output: VecDeque::new(),
            stalled: false,
        }
    }

    /// Its protocol state.
    pub(super) fn state(&self) -> StateId {
        self.state
    }

    /// Whether it has nothing more to do.
    pub(super) fn has_ended(&self, image: &Image) -> bool {
        self.asked == PendingRequest::Nothing
            && self.errand == StepProgress::None
            && edges(image, self.role, self.state).is_empty()
    }

    /// Whether it can write a line.
    pub(super) fn can_act(&self) -> bool {
        self.asked == PendingRequest::Nothing && !self.errand.waits() && !self.stalled && self.output.len() < 8
    }

    /// Writes the process's next line. If `standing` is set, the process only replays, and performs no new events.
    pub(super) fn act(
        &mut self,
        protocol: &Protocol,
        truth: &mut GroundTruth,
        outside: &mut ExternalSystem,
        standing: bool,
    ) -> bool {
        let image = &*protocol.image;
        if self.errand != StepProgress::None {
            self.output.extend(self.errand.act(self.role, outside));
            return true;
        }
        if standing && self.at >= truth.deeds(self.role).len() {
            return false;
        }
        if let Some(line) = self.save(image) {
            self.output.push_back(line);
            return true;
        }
        let edges = edges(image, self.role, self.state);
        let Some(first) = edges.first() else { return false };
        if first.action.direction == Direction::Receive {
            self.asked = PendingRequest::Message;
            let one_peer = edges.iter().all(|edge| edge.action.peer == first.action.peer);
            let from = (one_peer && self.at.is_multiple_of(2)).then(|| image.role_name(first.action.peer).to_owned());
            self.output.push_back(WorkerLine::Receive { from });
            return true;
        }
        let edge = self.choose(protocol, edges).clone();
        self.send(image, truth, &edge, self.mark());
        true
    }

    /// The send that it would choose, if its next event is one.
    pub(super) fn next_send<'a>(&self, protocol: &'a Protocol) -> Option<&'a Edge> {
        let edges = edges(&protocol.image, self.role, self.state);
        edges.first().filter(|first| first.action.direction == Direction::Send).map(|_| self.choose(protocol, edges))
    }

    /// The number of events of its role that it has performed or inherited.
    pub(super) fn position(&self) -> usize {
        self.at
    }

    /// Sends a message with this mark.
    pub(super) fn send(&mut self, image: &Image, truth: &mut GroundTruth, edge: &Edge, mark: u32) {
        let index = self.counts.get(&(Direction::Send, edge.action.peer)).copied().unwrap_or_default() + 1;
        let payload = Payload { index, mark };
        self.output.push_back(WorkerLine::Send {
            to: image.role_name(edge.action.peer).to_owned(),
            label: edge.action.label.clone(),
            payload: RawValue::from_string(payload.number().to_string()).expect("a number is JSON"),
        });
        self.does(image, truth, edge, payload);
    }

    /// Violates the protocol in one of several ways.
    pub(super) fn misbehave(&mut self, way: usize) {
        let saves = matches!(self.character.mode, Mode::Checkpoint | Mode::Replay);
        let line = match way % 4 {
            1 => WorkerLine::Send { to: "?".to_owned(), label: "?".to_owned(), payload: RawValue::NULL.to_owned() },
            2 => WorkerLine::Receive { from: Some("?".to_owned()) },
            3 if saves => WorkerLine::Checkpoint { state: OfferedState::File("state".to_owned()) },
            _ => WorkerLine::InvalidLine("a line that is not JSON".into()),
        };
        self.output.push_back(line);
        self.stalled = true;
    }

    /// Handles the reply to a border request.
    pub(super) fn told(&mut self, heard: &IncomingLine<'_>) {
        self.asked = PendingRequest::Nothing;
        if heard.save == Some(true) {
            self.saved = self.at;
            self.output.push_back(self.checkpoint());
        }
        if heard.again == Some(true) {
            self.border = None;
        }
    }

    /// Handles the reply to a step request or result.
    pub(super) fn hear_of_step(&mut self, heard: &IncomingLine<'_>, outside: &mut ExternalSystem) {
        let known = StepStatus { state: heard.state.unwrap_or_default(), result: heard.result };
        self.errand.hear(self.role, known, outside);
    }

    /// Handles the reply to `receive`. Returns the edge taken and the payload.
    pub(super) fn take(&mut self, image: &Image, heard: &IncomingLine<'_>) -> (Edge, Payload) {
        let sender = heard.from.and_then(|from| image.role(from));
        let edges = edges(image, self.role, self.state).iter();
        let edge = edges
            .filter(|edge| edge.action.direction == Direction::Receive && Some(edge.action.peer) == sender)
            .find(|edge| Some(edge.action.label.as_str()) == heard.label);
        if self.asked != PendingRequest::Message {
            broken("fifo", format!("{:?} receives a message that it did not request", self.role));
        }
        let Some(edge) = edge else {
            broken(
                "reachable",
                format!("{:?} receives `{:?}` from {sender:?} in {:?}", self.role, heard.label, self.state),
            );
        };
        self.asked = PendingRequest::Nothing;
        (edge.clone(), Payload::of(heard.payload.unwrap_or_default()))
    }

    /// How many messages it has received from a peer.
    pub(super) fn received(&self, peer: RoleId) -> u32 {
        self.counts.get(&(Direction::Receive, peer)).copied().unwrap_or_default()
    }

    /// Performs or replays an event.
    pub(super) fn does(&mut self, image: &Image, truth: &mut GroundTruth, edge: &Edge, payload: Payload) {
        let (direction, peer) = (edge.action.direction, edge.action.peer);
        if direction == Direction::Receive {
            self.memory = self.memory.wrapping_mul(31).wrapping_add(payload.mark ^ payload.index);
        }
        if direction == Direction::Receive && self.character.acts_outside {
            self.errand = StepProgress::after(peer, payload.index);
        }
        let machine = &image.machines[self.role.index()];
        if self.character.fresh && machine.is_border(edge.to) {
            self.memory = 0;
        }
        let deed = RoleEvent { direction, peer, payload, after: edge.to, memory: self.memory };
        if let Some(output) = outputs::after(&deed).filter(|_| self.character.acts_outside) {
            let data = RawValue::from_string(output.to_string()).expect("a number is JSON");
            self.output.push_back(WorkerLine::Output { data });
        }
        if truth.newest(self.role) == self.incarnation
            && let Err(before) = truth.done(self.role, self.at, deed)
        {
            let at = self.at;
            broken("replay", format!("{:?} replays event {at} as {deed:?}, but it was {before:?}", self.role));
        }
        *self.counts.entry((direction, peer)).or_default() += 1;
        (self.state, self.at) = (edge.to, self.at + 1);
    }

    /// A checkpoint or border line, if one is due.
    fn save(&mut self, image: &Image) -> Option<WorkerLine> {
        let RoleBehaviour { mode, fresh, saves, .. } = self.character;
        if fresh || !matches!(mode, Mode::Checkpoint | Mode::Replay) {
            return None;
        }
        match saves {
            CheckpointPolicy::Often if self.at >= self.saved + FREQUENT_CHECKPOINT_EVENTS => {
                self.saved = self.at;
                Some(self.checkpoint())
            }
            CheckpointPolicy::AtBorders if image.machines[self.role.index()].is_border(self.state) => {
                if self.border == Some(self.at) {
                    return None;
                }
                (self.border, self.asked) = (Some(self.at), PendingRequest::Border);
                Some(WorkerLine::Border)
            }
            _ => None,
        }
    }

    /// Creates a checkpoint line. Its state is the position, so that a restore can be verified.
    fn checkpoint(&self) -> WorkerLine {
        let data = RawValue::from_string(self.at.to_string()).expect("a number is JSON");
        WorkerLine::Checkpoint { state: OfferedState::Data(data) }
    }

    /// A tag that distinguishes this process's messages from those of other incarnations. In replay mode it derives
    /// from the application state instead, so that a replay reproduces it.
    fn mark(&self) -> u32 {
        match self.character.mode {
            Mode::Replay => self.memory,
            _ => u32::try_from(self.incarnation).unwrap_or(u32::MAX),
        }
    }

    fn choose<'a>(&self, protocol: &Protocol, edges: &'a [Edge]) -> &'a Edge {
        let distance = |edge: &&Edge| protocol.distance(self.role, edge.to.index());
        let sends =
            || edges.iter().filter(|edge| edge.action.direction == Direction::Send && distance(edge) < u32::MAX);
        let nearest = sends().min_by_key(distance);
        let hash = (self.at as u64 ^ (u64::from(self.mark()) << 20)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let hash = usize::try_from(hash).unwrap_or_default();
        // With a uniform choice, loops would end too early.
        let others = || sends().filter(|edge| nearest.is_some_and(|nearest| distance(edge) > distance(&nearest)));
        let any = others().nth(hash % others().count().max(1));
        let chosen = match self.at.checked_sub(self.character.enough) {
            None => any.or(nearest),
            Some(..MAX_SHORTEST_PATH_EVENTS) => nearest,
            Some(_) => sends().nth(hash % sends().count().max(1)),
        };
        chosen.unwrap_or(&edges[0])
    }
}

fn edges(image: &Image, role: RoleId, state: StateId) -> &[Edge] {
    &image.machines[role.index()].states[state.index()].edges
}
