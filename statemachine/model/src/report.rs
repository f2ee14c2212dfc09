//! The records in which an agent reports a session's progress to the leader.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::{EntryTime, Epoch, Generation, SessionId};
use crate::interactions::children::ChildRequest;
use crate::interactions::grants::GrantChange;
use crate::interactions::inbox::Note;
use crate::interactions::outgoing_signals::OutgoingSignal;
use crate::interactions::permits::PermitChange;
use crate::journal::{
    Attempt, Checkpoint, Event, Failures, LogLine, Progress, Question, Recovery, StopPoint, StoredMessage,
};
use crate::rollback::Change;
use crate::session::absence::{AwaitedRoles, Rests, rest_bytes};
use crate::session::activity::Deaths;
use crate::session::lifecycle::Retry;
use crate::session::timeline::Entry;
use crate::session::trace::TraceContext;
use crate::values::blobs::Lifetime;
use crate::values::payload::Payload;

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
    Rollback(#[serde(with = "crate::encoding::named")] Box<Change>),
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
    /// Starts a timer for a date, unless it exists.
    SetTimerAt {
        role: RoleId,
        key: String,
        at: EntryTime,
    },
    /// Precedes `Finish` if the code of an interrupted step still runs.
    Straggling,
    /// A role or family outside the leading service runs in this version of its service.
    Version {
        role: RoleId,
        version: String,
    },
    Deaths {
        role: RoleId,
        #[serde(with = "crate::encoding::named")]
        deaths: Box<Deaths>,
    },
    Grant {
        id: String,
        change: GrantChange,
    },
    Stop {
        role: RoleId,
        note: Box<StopNote>,
    },
    #[serde(rename = "Post")]
    OutgoingSignal(Box<OutgoingSignal>),
    /// Follows the outcome of the outgoing signal with this id, and deletes its receipt.
    #[serde(rename = "Posted")]
    OutgoingSignalEnded(String),
    /// The roles that hold back the checkpoint request with this number. None are left once it is fulfilled.
    Checkpointing {
        number: u64,
        waits_for: Vec<String>,
    },
    /// Replaces the roles for whose workers the session waits.
    Awaited(AwaitedRoles),
    /// Precedes the release of a session that has several services.
    Rests(Rests),
}

/// What follows from the stop of a role, or of one of its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopNote {
    /// Corrects the role's [`Event::Stopped`].
    Arrived(StopPoint),
    /// Cancels the child that was requested with this id. The role still gets its outcome.
    CancelChild(SessionId),
    /// The stop has arrived at the step of this name before it could run. It may have been a cleanup.
    Preempted(String),
    /// Lists a step that the role has asked for outside its cleanup, or with an `error` a cleanup that has failed.
    Omitted { name: String, error: Option<String> },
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
                Change::Call { call, .. } => 256 + call.request_bytes(),
                Change::Ledger(decision) => decision.bytes(),
                Change::Refused { reason } => 256 + reason.len(),
                Change::Cut { rollback, .. } => {
                    let supply = rollback.terms.as_ref().and_then(|terms| terms.supply.as_ref());
                    4096 + 128 * rollback.cuts.len() + supply.map_or(0, |it| it.json.len())
                }
                _ => 256,
            },
            Record::Log(line) => line.bytes(),
            Record::Note { note, .. } => note.bytes(),
            Record::Stop { .. } => 1024,
            Record::Rests(rests) => rest_bytes(rests),
            Record::OutgoingSignal(post) => 1024 + post.signal.as_ref().map_or(0, |signal| signal.payload.size()),
            Record::Timeline { entries, .. } => entries.iter().map(Entry::bytes).sum(),
            _ => 256,
        }
    }

    /// The value that may have to go to the blob store, and its name in an error message.
    pub fn value_mut(&mut self) -> Option<(&mut Payload, Lifetime, &'static str)> {
        match self {
            Record::Event { event: Event::Step(outcome), .. } => {
                Some((&mut outcome.value, Lifetime::Journal, "the outcome of a step"))
            }
            Record::Rollback(change) => match &mut **change {
                Change::Late { outcome, .. } => Some((&mut outcome.value, Lifetime::Journal, "the outcome of a step")),
                _ => None,
            },
            Record::Store { message, .. } => Some((&mut message.message.payload, Lifetime::Journal, "a message")),
            Record::Checkpoint { checkpoint, .. } => Some((&mut checkpoint.state, Lifetime::Journal, "a checkpoint")),
            Record::Output { payload, .. } => Some((payload, Lifetime::History, "an output")),
            Record::Child { request, .. } => {
                Some((&mut request.input, Lifetime::History, "the input of a child session"))
            }
            Record::Finish { result: Some(payload) } => Some((payload, Lifetime::History, "the result")),
            _ => None,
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
