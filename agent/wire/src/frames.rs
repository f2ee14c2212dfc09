//! Worker protocol 2, as `docs/reference/worker-protocol-2.md` defines it.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rekindle_protocol::image::StateId;
use rekindle_protocol::network::Pool;
use rekindle_statemachine::apps::flow::Flow;
use rekindle_statemachine::apps::flow::permits::StepLimit;
use rekindle_statemachine::apps::journal::Verdict;
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::truncated;
use rekindle_statemachine::apps::rollback::signature::Signature;
use rekindle_statemachine::apps::trace::TraceContext;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::draws::{Drawn, UuidInfo};
use crate::grants::{Reclaimed, Tenure};
use crate::machine::Machine;
use crate::matching::MatchingInfo;
use crate::outcomes::{LateSuccess, Miss};

pub const VERSION: u32 = 2;
/// The flow-control credit that an instance starts with.
pub const CREDIT_BYTES: u64 = 8 << 20;
pub const INTENT_BYTES: usize = 768 << 10;
/// The level of a `log` frame that holds the stack which blocks a worker. The agent makes it from a line of standard error.
pub const STALL_LEVEL: &str = "rekindle-stall";
/// In the cause of a worker's death, precedes the last lines of its standard error.
pub const STDERR_HEADING: &str = "; its standard error ends with:\n";
/// The credit that a frame costs in addition to the size of its body.
const FRAME_CREDIT: u64 = 64;
/// The size of a frame's prefix: the instance id, the header length and the body length.
const PREFIX_BYTES: usize = 16;
const MAX_HEADER_BYTES: usize = 1 << 20;
/// Smaller bodies are copied out of the read buffer, so that keeping them does not keep the buffer.
const MIN_SHARED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame<H> {
    pub instance: InstanceId,
    pub header: H,
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ToWorker {
    Restore {
        content_type: String,
    },
    /// The outcome of a step that the role does not replay, and whose compensation the instance takes over.
    Adopt {
        key: String,
        name: String,
        order: u64,
        content_type: String,
    },
    Start {
        session: String,
        generation: u64,
        role: String,
        incarnation: u64,
        seed: String,
        now: u64,
        stopping: bool,
        content_type: String,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        families: BTreeMap<String, FamilyInfo>,
        #[serde(default, skip_serializing_if = "is_default")]
        joined: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        recovery: Option<Box<Restart>>,
        /// The number of recorded events that the instance repeats, after a failure or an eviction.
        #[serde(default, skip_serializing_if = "is_default")]
        replay: usize,
        /// The index of the copy, if the role is replicated.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replica: Option<usize>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        machine: Option<Box<Machine>>,
        /// The role's state in `machine`, unless it is inside lanes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        state: Option<StateId>,
        #[serde(default, skip_serializing_if = "is_default")]
        stable_keys: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        undo: Option<Undo>,
        /// Whether the failure of some role can roll this role back.
        #[serde(default, skip_serializing_if = "is_default")]
        exposed: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        trace: Option<Box<Trace>>,
        /// The workflow's name. Empty for the app's own protocol.
        #[serde(default, skip_serializing_if = "is_default")]
        workflow: String,
        /// Whether the instance may send `listen`, `withdraw`, `publish`, `label`, `reply` and `callback`.
        #[serde(default, skip_serializing_if = "is_default")]
        signals: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        public_url: String,
        /// Set from feature level 7 on.
        #[serde(default, skip_serializing_if = "is_default")]
        ledger: Option<Box<LedgerInfo>>,
    },
    /// Answers `listen`.
    Signal {
        request: u64,
        number: u64,
        content_type: String,
        now: u64,
    },
    Message {
        request: u64,
        from: String,
        label: String,
        content_type: String,
        now: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        taken: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        more: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        ready: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        last: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        ended: bool,
        /// As in `Start`, after this message.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        state: Option<StateId>,
    },
    Run {
        request: u64,
        unknown: bool,
        /// The attempt blocked an earlier process beyond its timeout.
        #[serde(default, skip_serializing_if = "is_default")]
        timed_out: bool,
        /// The step's failed runs that a restart or a resume has deleted from the journal. The app sees them in the attempt's number.
        #[serde(default, skip_serializing_if = "is_default")]
        reruns: u32,
        /// Part of the step's idempotency key. It changes with a rollback.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        execution: String,
        /// Replaces the step's own key in its idempotency key, because it continues a call that had this key before a rollback.
        #[serde(default, skip_serializing_if = "is_default")]
        key: Option<String>,
        /// The step's key in the journal, if it is not the requested one.
        #[serde(default, skip_serializing_if = "is_default")]
        assigned: Option<String>,
        /// Set if the attempt outlives the connection of its attached worker.
        #[serde(flatten)]
        tenure: Option<Box<Tenure>>,
    },
    /// Sent to instance 0. These attempts of an earlier connection continue under this instance.
    Reclaim {
        instance: u64,
        attempts: Vec<Reclaimed>,
    },
    /// Sent to instance 0. No agent will ask for these attempts again.
    Recorded {
        grants: Vec<String>,
    },
    Result {
        request: u64,
        /// As in `Run`.
        #[serde(default, skip_serializing_if = "is_default")]
        assigned: Option<String>,
        outcome: Verdict,
        order: u64,
        content_type: String,
        now: u64,
    },
    Fired {
        request: u64,
        now: u64,
    },
    Child {
        request: u64,
        id: String,
        status: String,
        reason: String,
        content_type: String,
        now: u64,
    },
    Due {
        #[serde(default, skip_serializing_if = "is_default")]
        stop: bool,
    },
    Credit {
        bytes: u64,
    },
    /// Asks a worker with `max_steps` for this many more places. Sent to instance 0.
    Reserve {
        count: usize,
    },
    /// Returns places that no `run` has used. Sent to instance 0.
    Unreserve {
        count: usize,
    },
    /// The session of an instance is stopping, and waits for its running steps. Sent to instance 0, so that it counts as no answer.
    Stopping {
        instance: u64,
    },
    /// Answers `late` and a failed `undid`. Sent to instance 0, because the step's instance may be gone.
    Undo {
        id: u64,
        /// The worker calls the compensation after this delay. Without one, it forgets the success.
        #[serde(default, skip_serializing_if = "is_default")]
        after_ms: Option<u64>,
        /// Part of the compensation's idempotency key.
        execution: String,
        /// This agent cannot judge a rerouted success now. The worker keeps it, and reports it again later or to another agent.
        #[serde(default, skip_serializing_if = "is_default")]
        retry: bool,
    },
    Cancel {
        reason: String,
    },
    Abort {
        /// The runtime has ended the role's round, and no instance repeats its steps, so those need not be waited for.
        #[serde(default, skip_serializing_if = "is_default")]
        abandoned: bool,
        /// The session is stopping instead, and every success with a compensation is recorded. The worker must not compensate any itself.
        #[serde(default, skip_serializing_if = "is_default")]
        stopping: bool,
    },
}

impl ToWorker {
    /// The content type of the frame's body, if it has one.
    pub fn content_type_mut(&mut self) -> Option<&mut String> {
        match self {
            ToWorker::Restore { content_type }
            | ToWorker::Adopt { content_type, .. }
            | ToWorker::Start { content_type, .. }
            | ToWorker::Message { content_type, .. }
            | ToWorker::Child { content_type, .. }
            | ToWorker::Signal { content_type, .. }
            | ToWorker::Result { content_type, .. } => Some(content_type),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum FromWorker {
    Hello {
        protocol: u32,
    },
    Send {
        to: String,
        label: String,
        content_type: Option<String>,
        /// The line of the app that sends, for the error if a replay differs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        place: Option<String>,
    },
    Receive {
        request: u64,
        from: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        take: Take,
    },
    Step {
        request: u64,
        key: String,
        name: String,
        attempt: u32,
        begin: bool,
        compensates: Option<u64>,
        /// How long a stopping session waits for the attempt. Without it, there is no limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grace_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeout_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        call: Option<Box<CallInfo>>,
        /// Describes the arguments, for the timeline.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        /// The attempt waits for a permit of this limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<Box<StepLimit>>,
    },
    Complete {
        request: u64,
        outcome: Verdict,
        error: Option<String>,
        content_type: Option<String>,
        /// Describes a result that is not JSON, for the timeline.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        /// From feature level 8 on, it takes precedence over an `outcome` other than `ok`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<Miss>,
        /// A reversible step that is idempotent or has a lookup has succeeded without reading its idempotency key.
        #[serde(default, skip_serializing_if = "is_default")]
        unkeyed: bool,
    },
    /// The body is the result. Like `undid`, it counts even after the instance has ended.
    Late(Box<LateSuccess>),
    /// The compensation that `undo` has asked for has ended.
    Undid {
        id: u64,
        error: Option<String>,
    },
    /// Replaces `complete` for an attempt with a grant that has ended without an outcome.
    Unfinished {
        request: u64,
        started: bool,
    },
    /// An attempt with a grant calls the step's function, although an earlier run may have taken effect.
    Repeating {
        request: u64,
    },
    /// The worker no longer has the stream items of a reclaimed attempt that precede this index.
    Skipped {
        request: u64,
        next: u64,
    },
    Sleep {
        request: u64,
        key: String,
        ms: u64,
        /// The time at which the timer fires, if the role has named one. It takes precedence over `ms`.
        #[serde(default, skip_serializing_if = "is_default")]
        at: Option<u64>,
    },
    Call {
        /// The ids of the requests that are answered when the child starts and when it ends.
        started: Option<u64>,
        request: Option<u64>,
        key: String,
        name: String,
        app: String,
        timeout_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        sizes: BTreeMap<String, u32>,
        /// The trace context of the span that makes the call.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        trace: Option<Box<TraceContext>>,
        #[serde(default, skip_serializing_if = "is_default")]
        flow: Flow,
        #[serde(default, skip_serializing_if = "is_default")]
        signature: Option<Box<Signature>>,
        content_type: Option<String>,
    },
    Listen {
        request: u64,
        key: String,
        /// The signal's name or, with `callback`, the callback's token.
        name: String,
        #[serde(default, skip_serializing_if = "is_default")]
        callback: bool,
        timeout_ms: Option<u64>,
        #[serde(default, skip_serializing_if = "is_default")]
        type_name: String,
        /// The body is the subject of the question, and only an answer to this specific question is accepted.
        #[serde(default, skip_serializing_if = "is_default")]
        exclusive: bool,
        /// The checkpoint before this frame brings the role back to this same question.
        #[serde(default, skip_serializing_if = "is_default")]
        saved: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        signature: Option<Box<Signature>>,
        content_type: Option<String>,
    },
    /// Ends the `listen` with this key as its timeout would, unless it is answered already.
    Withdraw {
        key: String,
    },
    Publish {
        content_type: Option<String>,
    },
    Label {
        key: String,
        value: String,
    },
    Reply {
        signal: u64,
        error: Option<String>,
        /// The request has the wrong type. Every run of the role rejects it, so no rollback can change the reply.
        #[serde(default, skip_serializing_if = "is_default")]
        mistyped: bool,
        content_type: Option<String>,
    },
    /// The number of messages that the role has dead-lettered since it started.
    #[serde(rename = "dead_letters")]
    DeadLetters {
        total: u64,
    },
    Callback {
        token: String,
        /// The key from which the token derives. Without it, no rollback can withdraw the callback.
        #[serde(default, skip_serializing_if = "is_default")]
        key: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        closed: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        public_url: String,
    },
    /// Describes the callback with this token, or the waits for this name and type.
    Expect {
        name: String,
        #[serde(default)]
        callback: bool,
        /// The role judges each delivery of the callback with a `reply`.
        #[serde(default)]
        web: bool,
        #[serde(default)]
        type_name: String,
        form: String,
    },
    /// The role returns without having read the signal with this number.
    Unread {
        signal: u64,
    },
    Drawn(Drawn),
    /// A fact for the role's later instances. The first value of a key stays.
    Memo {
        key: String,
        #[serde(default)]
        value: String,
        /// It outlives checkpoints.
        #[serde(default, skip_serializing_if = "is_default")]
        lasting: bool,
        /// It is stored only if an operator accepts the difference with which the instance fails next.
        #[serde(default, skip_serializing_if = "is_default")]
        disputed: bool,
    },
    /// Answers `reserve`, wholly or in part.
    Reserved {
        count: usize,
    },
    /// The attempts whose code runs on although nothing waits for them. It counts even after the instance has ended.
    Straggling {
        requests: Vec<u64>,
    },
    Output {
        content_type: Option<String>,
    },
    Stream {
        step: Option<u64>,
        content_type: Option<String>,
    },
    Checkpoint {
        content_type: Option<String>,
        #[serde(default, skip_serializing_if = "is_default")]
        stopped: bool,
        /// The checkpoint stays in the agent's memory, and only shortens the replay of a role that restarts on the same agent.
        #[serde(default, skip_serializing_if = "is_default")]
        local: bool,
    },
    Log {
        level: String,
        text: String,
        /// The form that [`FromWorker::Undone`] has below feature level 7. Agents forward it unchanged, for those of that release.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        undone: Option<String>,
    },
    /// The worker has compensated the late success of the step with this key. It counts even if the instance's other frames are ignored.
    Undone {
        key: String,
    },
    Idle {
        seen: u64,
    },
    Done {
        content_type: Option<String>,
        #[serde(default)]
        compensations: bool,
        error: Option<String>,
    },
    Failed {
        error: String,
        traceback: Option<String>,
        /// The instance had a process of its own, which has ended. `error` completes the sentence "the worker …".
        #[serde(default, skip_serializing_if = "is_default")]
        crashed: bool,
        /// The instance's replay has diverged from the recorded run.
        #[serde(default, skip_serializing_if = "is_default")]
        diverged: bool,
    },
    Cancelled,
    Aborted,
}

impl FromWorker {
    /// Removes the `undone` frame that a `log` frame carries.
    pub fn split_off_undone(&mut self) -> Option<FromWorker> {
        let FromWorker::Log { undone, .. } = self else { return None };
        undone.take().map(|key| FromWorker::Undone { key })
    }

    /// The content type of the frame's body, if it has one.
    pub fn content_type(&self) -> Option<&str> {
        match self {
            FromWorker::Send { content_type, .. }
            | FromWorker::Complete { content_type, .. }
            | FromWorker::Call { content_type, .. }
            | FromWorker::Listen { content_type, .. }
            | FromWorker::Publish { content_type, .. }
            | FromWorker::Reply { content_type, .. }
            | FromWorker::Output { content_type, .. }
            | FromWorker::Stream { content_type, .. }
            | FromWorker::Checkpoint { content_type, .. }
            | FromWorker::Done { content_type, .. } => content_type.as_deref(),
            FromWorker::Late(late) => Some(&late.content_type),
            _ => None,
        }
    }

    /// Whether it may carry the id of an instance of an earlier connection. The agent ignores that id.
    pub fn outlives_connection(&self) -> bool {
        matches!(self, FromWorker::Late(_) | FromWorker::Undid { .. })
    }

    pub fn is_undo_notice(&self) -> bool {
        matches!(self, FromWorker::Undone { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FamilyInfo {
    pub size: usize,
    /// Set if the role hands out work to the family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Pool>,
    /// Set instead of `pool` if there are several pools.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<Pool>,
}

impl FamilyInfo {
    pub fn new(size: usize, mut pools: Vec<Pool>) -> Self {
        FamilyInfo { size, pool: if pools.len() == 1 { pools.pop() } else { None }, pools }
    }
}

/// The properties of a step that a rollback depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub struct CallInfo {
    /// A digest of the step's arguments. Absent if the worker cannot see them.
    pub digest: Option<String>,
    pub idempotent: bool,
    pub compensable: bool,
    /// A digest of the function, its receiver, its captured values and its arguments.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<String>,
    /// The digests omit a value that cannot be encoded.
    #[serde(skip_serializing_if = "is_default")]
    pub opaque: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub readonly: bool,
    /// The step does nothing, and only marks a place in the journal. The agent may answer it without `run`.
    #[serde(skip_serializing_if = "is_default")]
    pub marker: bool,
    /// The journal may be from an SDK that did not record this call. The agent skips it if a replay cannot continue otherwise.
    #[serde(skip_serializing_if = "is_default")]
    pub optional: bool,
    /// The call in a form that an instance can settle without the role. One that exceeds [`INTENT_BYTES`] is ignored.
    #[serde(skip_serializing_if = "is_default")]
    pub intent: String,
    /// The role is a member of a family, and can run the step under the key of another member.
    #[serde(skip_serializing_if = "is_default")]
    pub portable: bool,
    /// The callback tokens in the request.
    #[serde(skip_serializing_if = "is_default")]
    pub tokens: Vec<String>,
    /// A replay may make this call under another key.
    #[serde(skip_serializing_if = "is_default")]
    pub unordered: bool,
    /// The role uses sets whose order differs between processes, so a replay must repeat the recorded `digest`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hashed: bool,
    /// A digest of the attributes that `request` omits as a client's bookkeeping. From feature level 8 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hidden: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub signature: Option<Box<Signature>>,
}

/// What an instance needs to know of its session's ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LedgerInfo {
    /// Whether the instance may send `expect`, `unread` and `straggling`.
    #[serde(skip_serializing_if = "is_default")]
    pub extended: bool,
    /// For the key of each callback that a rollback has withdrawn, the execution that becomes part of its next token.
    #[serde(skip_serializing_if = "is_default")]
    pub callbacks: BTreeMap<String, String>,
    /// The role cannot replay, so the checkpoint before an effect has to reach the agent.
    #[serde(skip_serializing_if = "is_default")]
    pub nondeterministic: bool,
    /// The instance only settles this step.
    #[serde(skip_serializing_if = "is_default")]
    pub settle: Option<Settle>,
    #[serde(skip_serializing_if = "is_default")]
    pub fork: Option<ForkInfo>,
    #[serde(skip_serializing_if = "is_default")]
    pub uuids: UuidInfo,
    /// Set from feature level 8 on.
    #[serde(skip_serializing_if = "is_default")]
    pub matching: Option<MatchingInfo>,
    /// Identifies the session in `late`, which the instance may send only if this is set.
    #[serde(skip_serializing_if = "is_default")]
    pub reference: Option<u64>,
}

/// What an instance of a fork borrows from other sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkInfo {
    /// Becomes part of the tokens of the fork's own callbacks.
    pub execution: String,
    /// For the key of each borrowed callback, the session in its URL.
    pub callbacks: BTreeMap<String, String>,
    /// The sessions whose events the instance replays, oldest first.
    pub originals: Vec<Borrowed>,
}

/// The role sees this session's id until it has had this many answers, and has sent this many messages to `peer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Borrowed {
    pub session: String,
    pub answers: usize,
    /// The receiver of its last borrowed message; empty if there is none.
    pub peer: String,
    pub sends: usize,
}

/// An interrupted step, which has to be looked up or finished before it can be compensated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The key of the step, without an attempt's number.
    pub key: String,
    pub name: String,
    pub attempt: u32,
    pub intent: String,
}

/// How an instance handles compensations that a replay would not register again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Undo {
    /// The runtime may end a round of the role or roll it back, so its outcomes and checkpoints have to describe their compensations.
    Describe,
    /// The role is down, or was rolled back. The instance does not call its function, and only runs compensations.
    Only,
    /// Only an operator's rewind needs the descriptions, so the worker does not warn about a compensation that it cannot describe.
    Try,
}

/// How many messages answer a `receive`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Take {
    #[default]
    One,
    /// One from each member of a family, or a quorum of them.
    Each,
    /// At least one from a family, and those that have arrived with it.
    Available,
}

/// The context that an instance needs to continue its session's trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The trace context of the span that started the session.
    #[serde(flatten)]
    pub parent: Option<TraceContext>,
    pub started: u64,
    /// The number of answers that come from the journal.
    pub replayed: usize,
    /// An earlier instance has also run the code after the last of them, until it had to wait.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waited: bool,
    /// The instance only checks whether its code fits the journal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub trial: bool,
}

/// Why an instance replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    pub reason: RestartKind,
    pub cause: String,
    /// The number of recorded events that the instance replays.
    pub replay: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestartKind {
    Crash,
    Exception,
    Violation,
    Agent,
    Dependency,
    Rejuvenation,
    Disagreement,
    Rollback,
}

impl Restart {
    pub fn new(reason: RestartKind, cause: &str) -> Self {
        Restart { reason, cause: truncated(cause.to_owned()), replay: 0 }
    }
}

pub fn credit_cost(header: &FromWorker, body: &Bytes) -> u64 {
    let costs = matches!(
        header,
        FromWorker::Send { .. } | FromWorker::Output { .. } | FromWorker::Stream { .. } | FromWorker::Publish { .. }
    );
    if costs { body.len() as u64 + FRAME_CREDIT } else { 0 }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl<H: Serialize> Frame<H> {
    /// Appends everything but the body, which the caller may write without a copy.
    pub fn write_head(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_u64(self.instance.0);
        out.put_u64(0);
        // Serialization cannot fail: headers hold only strings and numbers, and the buffer grows as needed.
        let _ = serde_json::to_writer(out.writer(), &self.header);
        let lengths = ((out.len() - start - PREFIX_BYTES) as u64) << 32 | self.body.len() as u64;
        out[start + 8..start + PREFIX_BYTES].copy_from_slice(&lengths.to_be_bytes());
    }
}

impl<H: DeserializeOwned> Frame<H> {
    /// Takes the next frame out of the buffer. If the frame is incomplete, reserves capacity for the rest of it.
    pub fn read(buffer: &mut BytesMut) -> Result<Option<Self>, String> {
        let Some(mut prefix) = buffer.get(..PREFIX_BYTES) else { return Ok(None) };
        let instance = InstanceId(prefix.get_u64());
        let (header_bytes, body_bytes) = (prefix.get_u32() as usize, prefix.get_u32() as usize);
        if header_bytes > MAX_HEADER_BYTES || body_bytes > limits::MESSAGE_BYTES {
            return Err(format!(
                "a frame with a header of {header_bytes} bytes and a body of {body_bytes} bytes; the limits are \
                 {MAX_HEADER_BYTES} and {}",
                limits::MESSAGE_BYTES
            ));
        }
        let length = PREFIX_BYTES + header_bytes + body_bytes;
        if buffer.len() < length {
            buffer.reserve(length - buffer.len());
            return Ok(None);
        }
        let header = serde_json::from_slice(&buffer[PREFIX_BYTES..PREFIX_BYTES + header_bytes])
            .map_err(|error| format!("a frame whose header is malformed: {error}"))?;
        buffer.advance(PREFIX_BYTES + header_bytes);
        let body = buffer.split_to(body_bytes);
        let body = if body_bytes < MIN_SHARED_BYTES { Bytes::copy_from_slice(&body) } else { body.freeze() };
        Ok(Some(Frame { instance, header, body }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(header: &str, body: &[u8]) -> BytesMut {
        let mut bytes = BytesMut::new();
        bytes.put_u64(7);
        bytes.put_u32(header.len().try_into().expect("short"));
        bytes.put_u32(body.len().try_into().expect("short"));
        bytes.put_slice(header.as_bytes());
        bytes.put_slice(body);
        bytes
    }

    #[test]
    fn a_frame_is_read_however_it_is_cut() {
        let whole = bytes_of(r#"{"type":"send","to":"b","label":"x","later":1}"#, b"\0\xff");
        let header = FromWorker::Send { to: "b".into(), label: "x".into(), content_type: None, place: None };
        let expected = Frame { instance: InstanceId(7), header, body: Bytes::from_static(b"\0\xff") };
        for cut in 0..whole.len() {
            let mut buffer = BytesMut::from(&whole[..cut]);
            assert_eq!(Frame::<FromWorker>::read(&mut buffer), Ok(None));
            buffer.put_slice(&whole[cut..]);
            assert_eq!(Frame::read(&mut buffer), Ok(Some(expected.clone())));
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn a_frame_is_written_as_documented() {
        let mut written = BytesMut::from(&b"before"[..]);
        let header = ToWorker::Credit { bytes: 3 };
        Frame { instance: InstanceId(7), header, body: Bytes::from_static(b"abc") }.write_head(&mut written);
        written.put_slice(b"abc");
        assert_eq!(written[6..], bytes_of(r#"{"type":"credit","bytes":3}"#, b"abc"));
    }

    #[test]
    fn malformed_frames_are_named() {
        let read = |mut bytes: BytesMut| Frame::<FromWorker>::read(&mut bytes).expect_err("malformed");
        assert!(read(bytes_of(r#"{"type":"dance"}"#, b"")).contains("unknown variant `dance`"));
        assert!(read(BytesMut::from(&b"Traceback (most recent call last)"[..])).contains("the limits are"));
    }
}
