//! The records from which any agent can replay a session's roles.
//!
//! A role is a deterministic function of its inputs and their order. The journal holds that order, and the inputs that replay cannot
//! reproduce: step outcomes, timers and signals. Messages are reproduced by replaying their senders, unless a sender's checkpoint is past
//! them; then they are stored.
//!
//! Invariant: a report carries the events of all roles up to the moment it was made, so every durable event has durable causes.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Cursor, Trigger};
use serde::{Deserialize, Serialize};

use super::flow::Flow;
use super::flow::permits::PermitChange;
use super::inbox::Note;
use super::payload::Payload;
use super::rollback::Change;
use super::summary::Status;
use super::timeline::Entry;
use super::trace::TraceContext;
use crate::ids::{EntryTime, Epoch, Generation, SessionId};

/// One role's durable progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// Where replay starts; the beginning if `None`.
    pub checkpoint: Option<Box<Checkpoint>>,
    /// The events since the checkpoint.
    pub events: Vec<Event>,
    /// Step attempts that have begun and have no outcome.
    pub begun: Vec<Attempt>,
    /// Messages to this role that it receives after its checkpoint and that their senders do not send again.
    pub stored: Vec<StoredMessage>,
    pub failures: Failures,
}

/// A role's failures since it last made progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    pub count: u32,
    /// The position that it had reached.
    pub position: u64,
    /// The session is paused because the role breaks the protocol or differs from its journal.
    pub is_violation: bool,
}

/// Failed steps that run again when their session is resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    pub role: RoleId,
    /// The `order` of each outcome.
    pub steps: Vec<u64>,
}

impl Journal {
    /// Deletes the failed outcomes with these `order`s, on which no event depends. An unknown outcome stays unknown.
    pub(super) fn retract(&mut self, steps: &[u64]) {
        for event in self.events.extract_if(.., |event| event.is_outcome_of(steps)) {
            if let Event::Step(outcome) = event
                && outcome.verdict == Verdict::Unknown
            {
                self.begun.push(outcome.attempt);
            }
        }
    }

    /// The position after its last event.
    pub fn end(&self) -> u64 {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.progress.position) + self.events.len() as u64
    }

    /// The number of its events before a position.
    pub(super) fn index_of(&self, position: u64) -> usize {
        let later = usize::try_from(self.end().saturating_sub(position)).unwrap_or(usize::MAX);
        self.events.len().saturating_sub(later)
    }

    pub fn bytes(&self) -> usize {
        let checkpoint = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.state.size());
        let stored: usize = self.stored.iter().map(StoredMessage::bytes).sum();
        checkpoint + stored + self.events.iter().map(Event::bytes).sum::<usize>()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub progress: Progress,
    /// Has no value if the role starts here without state.
    pub state: Payload,
}

/// A role's position, location in the protocol, and counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Events since the beginning.
    pub position: u64,
    pub cursor: Cursor,
    pub sent: Counts,
    pub received: Counts,
    pub outputs: u64,
    /// Stream items emitted outside steps.
    pub streamed: u64,
    /// The role's logical clock.
    pub now: EntryTime,
    /// Branches that the runtime has taken for the role.
    pub taken: u64,
    /// The number of the change at which the role joined the session; 0 if it was there from the start.
    pub joined: u64,
    /// The role never runs again: it crashed under a protocol with `crash` branches, or a resize removed it.
    pub down: bool,
    /// The peers from which the role has received `crash`, and nothing since.
    pub crashed: BTreeSet<RoleId>,
}

impl Progress {
    pub fn start(cursor: Cursor, now: EntryTime) -> Self {
        let (sent, received) = (Counts::default(), Counts::default());
        Progress {
            position: 0,
            cursor,
            sent,
            received,
            outputs: 0,
            streamed: 0,
            now,
            taken: 0,
            joined: 0,
            down: false,
            crashed: BTreeSet::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// `edge` indexes the role's transitions with that peer; `digest` is the payload's digest.
    Sent {
        to: RoleId,
        edge: u16,
        digest: u64,
    },
    Received {
        from: RoleId,
        /// Another message answers the same request.
        more: bool,
    },
    Step(Box<StepOutcome>),
    Fired(Box<FiredTimer>),
    Output,
    /// A signal that an external role sent, or that a role with code received.
    Signal(Box<Signal>),
    Cancelled,
    Taken(Box<Taken>),
}

/// The runtime took a branch for the role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// Indexes the fallbacks of the role's node.
    pub branch: u16,
    pub trigger: Trigger,
    /// The role's progress when the branch was taken.
    pub progress: Progress,
    /// Set if the role continues its loop: replay hides the events from this position on, so that it has its earlier state.
    pub hides_from: Option<u64>,
    pub payload: Payload,
    /// The number of the signal that triggered it.
    pub signal: Option<u64>,
}

impl Event {
    pub fn outcome(&self) -> Option<&StepOutcome> {
        if let Event::Step(outcome) = self { Some(outcome) } else { None }
    }

    /// Whether it is a step outcome with one of these `order`s.
    pub fn is_outcome_of(&self, steps: &[u64]) -> bool {
        matches!(self, Event::Step(outcome) if steps.contains(&outcome.order))
    }

    /// An estimate of the memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<Event>()
            + match self {
                Event::Step(step) => size_of::<StepOutcome>() + step.attempt.key.len() + step.value.size(),
                Event::Fired(timer) => {
                    size_of::<FiredTimer>() + timer.key.len() + timer.outcome.as_ref().map_or(0, |it| it.result.size())
                }
                Event::Taken(taken) => size_of::<Taken>() + taken.payload.size(),
                Event::Signal(signal) => size_of::<Signal>() + signal.payload.size(),
                Event::Sent { .. } | Event::Received { .. } | Event::Output | Event::Cancelled => 0,
            }
    }
}

/// One attempt of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Unique within the role.
    pub key: String,
    /// The application's name for the step.
    pub name: String,
    /// Counts from 1.
    pub number: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepOutcome {
    pub attempt: Attempt,
    pub verdict: Verdict,
    /// The result or the exception, as the SDK encodes it.
    pub value: Payload,
    /// A one-line error for display; empty if the attempt succeeded.
    pub error: String,
    /// Its place among the outcomes of all roles; compensations run in the reverse order.
    pub order: u64,
    pub time: EntryTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Ok,
    Error,
    /// The attempt began, its worker crashed, and the application has no way to find out more.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FiredTimer {
    pub key: String,
    pub time: EntryTime,
    /// Set if it stands for the start or the end of a child session.
    pub outcome: Option<Box<ChildOutcome>>,
}

/// The key of the timer behind an `after` branch starts with this.
pub const DEADLINE_KEY: &str = "@after/";
/// Appended to the key of a failed attempt to form the key of the timer that delays the next attempt.
pub const BACKOFF_KEY: &str = "/wait";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildRequest {
    pub app: String,
    pub id: SessionId,
    pub input: Payload,
    pub timeout_ms: Option<u64>,
    /// The keys under which the role waits for the child's start and end.
    pub on_start: Option<String>,
    pub on_finish: Option<String>,
    /// If set, the child is not cancelled with its parent, and the parent does not get its result.
    pub detached: bool,
    /// The size of each family. If there are any, the leader compiles the child's protocol before it starts the child.
    pub sizes: BTreeMap<String, u32>,
    pub flow: Flow,
}

impl ChildRequest {
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.on_start.iter().chain(&self.on_finish)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildOutcome {
    pub id: SessionId,
    /// `Queued` confirms that the child has started.
    pub status: Status,
    pub reason: String,
    pub result: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// Counts from 1 within the session.
    pub number: u64,
    pub role: RoleId,
    pub label: String,
    pub payload: Payload,
    pub time: EntryTime,
    /// If set, the signal answers only the question with this number.
    pub question: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub label: String,
    pub payload: Payload,
    /// The sender's logical clock.
    pub now: EntryTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    pub from: RoleId,
    /// Counts from 1 within the channel.
    pub index: u64,
    pub message: Message,
}

impl StoredMessage {
    pub fn bytes(&self) -> usize {
        size_of::<StoredMessage>() + self.message.payload.size()
    }
}

/// The last message that an external role received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub number: u64,
    pub from: RoleId,
    pub label: String,
    pub payload: Payload,
    /// The labels that the role may send next.
    pub answers: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub time: EntryTime,
    pub cause: String,
    /// The role that failed; every role if `None`.
    pub role: Option<RoleId>,
    /// The role was not restarted, and its peers take their `crash` branches.
    pub stays_down: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    pub time: EntryTime,
    pub role: RoleId,
    pub level: String,
    pub text: String,
}

impl LogLine {
    pub fn bytes(&self) -> usize {
        size_of::<LogLine>() + self.level.len() + self.text.len()
    }
}

/// A batch of an agent's records about a session, committed as one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub session: Generation,
    /// Identifies the assignment.
    pub epoch: Epoch,
    /// Counts from 1 within the assignment.
    pub sequence: u64,
    pub records: Vec<Record>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    Event {
        role: RoleId,
        event: Event,
    },
    /// An [`Event::Output`] with its value.
    Output {
        role: RoleId,
        payload: Payload,
    },
    Begin {
        role: RoleId,
        attempt: Attempt,
    },
    /// Starts a timer, unless it exists.
    SetTimer {
        role: RoleId,
        key: String,
        duration_ms: u64,
    },
    DropTimer {
        role: RoleId,
        key: String,
    },
    Child {
        role: RoleId,
        request: Box<ChildRequest>,
    },
    Store {
        to: RoleId,
        message: StoredMessage,
    },
    Checkpoint {
        role: RoleId,
        checkpoint: Box<Checkpoint>,
    },
    Question {
        role: RoleId,
        question: Box<Question>,
    },
    Recovery(Recovery),
    Log(LogLine),
    /// A role has failed the session; cleanup follows.
    Fail {
        reason: String,
    },
    /// The last record of an assignment: no instance of the session is left on the agent.
    Release(Release),
    /// The last record of a session. `result` is `None` if the session was stopped.
    Finish {
        result: Option<Payload>,
    },
    /// A role's instance has failed. The step outcomes with the `order`s in `retried` are deleted, so that those steps run again.
    Failed {
        role: RoleId,
        failures: Failures,
        retried: Vec<u64>,
    },
    Rollback(#[serde(with = "crate::named")] Box<Change>),
    Note {
        role: RoleId,
        note: Box<Note>,
    },
    /// Steps and messages for display. The agent has dropped `omitted` messages before them.
    Timeline {
        entries: Vec<Entry>,
        omitted: u64,
    },
    /// The span that requested a child. Follows the record of that request.
    ChildTrace {
        id: SessionId,
        context: TraceContext,
    },
    Permit {
        role: RoleId,
        change: PermitChange,
    },
}

impl Record {
    /// An estimate of its size in an entry.
    pub fn bytes(&self) -> usize {
        match self {
            Record::Event { event, .. } => event.bytes(),
            Record::Output { payload, .. } | Record::Finish { result: Some(payload) } => 32 + payload.size(),
            Record::Store { message, .. } => message.bytes(),
            Record::Checkpoint { checkpoint, .. } => 128 + checkpoint.state.size(),
            Record::Question { question, .. } => 128 + question.payload.size(),
            Record::Child { request, .. } => 512 + request.input.size(),
            Record::Rollback(change) => match &**change {
                Change::Late { outcome, .. } => 256 + outcome.value.size(),
                Change::Cut { rollback, .. } => 4096 + 128 * rollback.cuts.len(),
                _ => 256,
            },
            Record::Log(line) => line.bytes(),
            Record::Note { note, .. } => note.bytes(),
            Record::Timeline { entries, .. } => entries.iter().map(Entry::bytes).sum(),
            _ => 256,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// Every role waits. `seen` is the version of the last notices that the agent acted on.
    Evicted { seen: u64 },
    /// The agent is draining, or an operator has paused the session.
    Moved,
    /// The session cannot continue without an operator.
    Paused { reason: String, retry: Option<Retry> },
    /// Every role is at the head of the loop `border`, as the pending change with this number requires.
    ///
    /// `leaving` are the members that it removes and that have no checkpoint there. If a later request has replaced the change, they
    /// continue from their journals.
    Reshaped { number: u64, border: String, leaving: Vec<(RoleId, Progress)> },
}
