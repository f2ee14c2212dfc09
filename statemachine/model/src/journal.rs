//! Defines the records from which any agent can replay a session's roles, such as events, checkpoints and stored messages.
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

use crate::ids::{EntryTime, Epoch, SessionId};
use crate::session::lifecycle::Status;
use crate::shared::{Listed, Listing};
use crate::values::payload::{Payload, truncated};

/// The key of the timer behind an `after` branch starts with this.
pub const DEADLINE_KEY: &str = "@after/";
/// Appended to the key of a failed attempt to form the key of the timer that delays the next attempt.
pub const BACKOFF_KEY: &str = "/wait";

/// One role's durable progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// Where replay starts; the beginning if `None`.
    pub checkpoint: Option<Box<Checkpoint>>,
    /// The events since the checkpoint.
    pub events: Vec<Event>,
    /// Step attempts that have begun and have no outcome.
    pub begun: Listing<Attempt>,
    /// Messages to this role that it receives after its checkpoint and that their senders do not send again.
    pub stored: Vec<StoredMessage>,
    pub failures: Failures,
}

impl Journal {
    /// Deletes the failed outcomes with these `order`s, on which no event depends. An unknown outcome stays unknown.
    pub fn retract(&mut self, steps: &[u64]) {
        for event in self.events.extract_if(.., |event| event.is_outcome_of(steps)) {
            if let Event::Step(outcome) = event
                && outcome.verdict == Verdict::Unknown
            {
                self.begun.push(outcome.attempt);
            }
        }
    }

    /// The position of its checkpoint.
    pub fn start(&self) -> u64 {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.progress.position)
    }

    /// The position after its last event.
    pub fn end(&self) -> u64 {
        self.start() + self.events.len() as u64
    }

    /// The number of its events before a position.
    pub fn index_of(&self, position: u64) -> usize {
        let later = usize::try_from(self.end().saturating_sub(position)).unwrap_or(usize::MAX);
        self.events.len().saturating_sub(later)
    }

    pub fn bytes(&self) -> usize {
        let checkpoint = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.state.size());
        let stored: usize = self.stored.iter().map(StoredMessage::bytes).sum();
        checkpoint + stored + self.events.iter().map(Event::bytes).sum::<usize>()
    }

    pub fn values(&self) -> impl Iterator<Item = &Payload> {
        let events = self.events.iter().filter_map(|event| match event {
            Event::Step(outcome) => Some(&outcome.value),
            Event::Signal(signal) => Some(&signal.payload),
            Event::Taken(taken) => Some(&taken.payload),
            Event::Fired(timer) => timer.outcome.as_ref().map(|child| &child.result),
            _ => None,
        });
        let stored = self.stored.iter().map(|stored| &stored.message.payload);
        self.checkpoint.iter().map(|checkpoint| &checkpoint.state).chain(events).chain(stored)
    }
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
    /// A nondeterministic role has shown something that has no event of its own, such as a question or a published value. It is
    /// therefore past its checkpoint.
    Shown,
    /// The session's stop has arrived at the calls that a role of edition 3 awaits. Its cleanup follows, and then [`Event::Cancelled`].
    Stopped(StopPoint),
    /// The role has stopped waiting for a signal. Below feature level 10, [`Event::Fired`] stands for this too.
    Withdrawn(Box<Withdrawal>),
    /// Timers of the role's own language have fired together.
    Elapsed(Box<Elapsed>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    /// That of the wait's timer.
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elapsed {
    /// Names them, in a form that only the SDK reads.
    pub timers: String,
}

/// Where a replay has to be when it gets [`Event::Stopped`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopPoint {
    /// The number of requests without an answer. A role may wait for a thread or a timer of its language before it makes them.
    pub requests: u32,
    /// The role gets the stop before the answer that precedes this event.
    pub is_early: bool,
}

impl Event {
    /// Whether a cleanup follows it.
    pub fn is_stop(&self) -> bool {
        matches!(self, Event::Cancelled | Event::Stopped(_))
    }

    /// Whether it needs feature level 10.
    pub(crate) fn uses_exact_replay(&self) -> bool {
        matches!(self, Event::Withdrawn(_) | Event::Elapsed(_))
    }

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
                Event::Withdrawn(wait) => size_of::<Withdrawal>() + wait.key.len(),
                Event::Elapsed(elapsed) => size_of::<Elapsed>() + elapsed.timers.len(),
                Event::Sent { .. }
                | Event::Received { .. }
                | Event::Output
                | Event::Cancelled
                | Event::Shown
                | Event::Stopped(_) => 0,
            }
    }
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

impl Listed for Attempt {
    type Tag = ();

    fn key(&self) -> &str {
        &self.key
    }

    fn tags(&self) -> impl Iterator<Item = ()> {
        std::iter::empty()
    }
}

impl Attempt {
    /// The key that all attempts of the step share.
    pub fn step(&self) -> &str {
        let shortened = self.key.rsplit_once('/').filter(|(_, number)| number.parse() == Ok(self.number));
        shortened.map_or(&self.key, |(step, _)| step)
    }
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildOutcome {
    pub id: SessionId,
    /// `Queued` confirms that the child has started.
    pub status: Status,
    pub reason: String,
    pub result: Payload,
}

impl ChildOutcome {
    /// Makes it a success with an operator's result.
    pub fn supply(&mut self, result: Payload) {
        (self.status, self.reason, self.result) = (Status::Completed, String::new(), result);
    }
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    pub time: EntryTime,
    pub cause: String,
    /// The role that failed; every role if `None`.
    pub role: Option<RoleId>,
    /// The role was not restarted, and its peers take their `crash` branches.
    pub stays_down: bool,
    /// Set if the role's worker has died.
    pub death: Option<Box<Death>>,
}

impl Recovery {
    /// Whether the role has failed, whether or not it was restarted.
    pub fn concerns(&self, role: RoleId) -> bool {
        self.role.is_none_or(|it| it == role) || self.death.as_ref().is_some_and(|it| it.others.contains_key(&role))
    }

    pub fn leaves_down(&self, role: RoleId) -> bool {
        (self.stays_down && self.role == Some(role))
            || self.death.as_ref().is_some_and(|it| it.others.get(&role) == Some(&true))
    }

    /// Takes in the recovery of another role of the same worker. Returns whether it is one.
    pub(crate) fn absorb(&mut self, next: &Recovery) -> bool {
        let (Some(own), Some(its), Some(role)) = (&mut self.death, &next.death, next.role) else { return false };
        if (own.epoch, own.worker) != (its.epoch, its.worker) {
            return false;
        }
        own.others.insert(role, next.stays_down);
        if its.takes_branch {
            self.cause = truncated(format!("{}; {}", self.cause, next.cause));
        }
        true
    }
}

/// The death of a worker, which is one recovery for all its roles in a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Death {
    pub epoch: Epoch,
    /// Identifies the worker within that assignment.
    pub worker: u64,
    /// Its other roles, each with whether it stays down.
    pub others: BTreeMap<RoleId, bool>,
    /// The recovery's own role takes a `crash` or `on failure` branch, which the cause describes.
    pub takes_branch: bool,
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
