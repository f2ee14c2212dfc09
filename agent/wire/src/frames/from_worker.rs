//! Defines the frames that a worker sends to its agent, such as a role's request to run a step and the outcome of that step.

use std::collections::BTreeMap;

use bytes::Bytes;
use rekindle_model::interactions::permits::{Demand, StepLimit};
use rekindle_model::interactions::signature::Signature;
use rekindle_model::journal::Verdict;
use rekindle_model::session::flow::Flow;
use rekindle_model::session::trace::TraceContext;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::draws::Drawn;
use crate::outcomes::{Backoff, LateSuccess, Miss};

/// The credit that a frame costs in addition to the size of its body.
const FRAME_CREDIT: u64 = 64;

/// The `limit` of a step. Only a list has costs, so an older agent refuses them instead of ignoring them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StepLimits {
    List(Vec<Demand>),
    One(StepLimit),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", tag = "type", rename_all = "lowercase")]
pub enum FromWorker {
    Hello {
        protocol: u32,
        /// By workflow. The empty name stands for the app, and for each workflow that is not listed.
        #[serde(default, skip_serializing_if = "is_default")]
        editions: BTreeMap<String, u32>,
    },
    Send {
        to: String,
        label: String,
        content_type: Option<String>,
        /// The line of the app that sends, for the error if a replay differs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        place: Option<String>,
        /// Stands for the payload in a replay's comparison, because equal values have different encodings.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        digest: Option<u64>,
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
        /// The attempt waits for a permit of these limits.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<Box<StepLimits>>,
        /// Set if the step has a retry policy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        backoff: Option<Box<Backoff>>,
    },
    Complete {
        request: u64,
        outcome: Verdict,
        error: Option<String>,
        content_type: Option<String>,
        /// Describes a result that is not JSON, for the timeline.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        /// It takes precedence over an `outcome` other than `ok`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<Miss>,
        /// A reversible step that is idempotent or has a lookup has succeeded without reading its idempotency key.
        #[serde(default, skip_serializing_if = "is_default")]
        unkeyed: bool,
        /// The role has continued with this result, as `run` has allowed, and with this time. No `result` answers the frame.
        #[serde(default, skip_serializing_if = "is_default")]
        early: Option<u64>,
    },
    /// The progress of a running attempt.
    Heartbeat {
        request: u64,
        json: String,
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
        /// With one, edited code has to return to the timer while it is open.
        #[serde(default, skip_serializing_if = "is_default")]
        signature: Option<Box<Signature>>,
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
        /// They override those of the parent.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
        /// The child is part of a cleanup, so a stop does not cancel it.
        #[serde(default, skip_serializing_if = "is_default")]
        protected: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        signature: Option<Box<Signature>>,
        /// Its line in the app, for the error if a replay differs.
        #[serde(default, skip_serializing_if = "is_default")]
        place: Option<String>,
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
        /// Its line in the app, for the error if a replay differs.
        #[serde(default, skip_serializing_if = "is_default")]
        place: Option<String>,
        content_type: Option<String>,
    },
    /// Ends the `listen` with this key with `fired`, unless it is answered already.
    Withdraw {
        key: String,
    },
    /// The caller of a step or child has stopped waiting. `key` is the call's, as the worker has first sent it.
    Abandon {
        key: String,
        /// The number of the step's last attempt. A child has none.
        #[serde(default, skip_serializing_if = "is_default")]
        attempt: u32,
        /// Set in edition 3: the role's next effect waits so long for the step, and a child is cancelled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grace_ms: Option<u64>,
        /// No answer has led to it, but a task's exception or something unrecorded, such as a timer of Tokio.
        #[serde(default, skip_serializing_if = "is_default")]
        interrupted: bool,
        /// It precedes a recorded firing, which the agent sends without waiting. So the recorded run has sent it too.
        #[serde(default, skip_serializing_if = "is_default")]
        repeated: bool,
    },
    /// A step or child has succeeded in a task whose result the role has not used.
    Unreceived {
        key: String,
        /// The SDK has seen that no code took the result. Otherwise the role may have used it.
        #[serde(default, skip_serializing_if = "is_default")]
        untaken: bool,
    },
    /// Timers of the role's own language are due. The worker fires them when `elapsed` answers, and has one such frame open at most.
    Elapse {
        /// Names them, in a form that only the SDK reads.
        timers: String,
        /// As in `Idle`.
        seen: u64,
        /// They only end sleeps, so a replay without their record loses nothing but time.
        #[serde(default, skip_serializing_if = "is_default")]
        optional: bool,
    },
    /// The instance is idle unless a timeout of its language expires. It counts as `idle` in a replay, which would have that expiry.
    Stalled {
        seen: u64,
    },
    /// An equal call has claimed an abandoned step.
    Rejoin {
        key: String,
        attempt: u32,
    },
    /// A stopped role has asked for a step outside its cleanup, or with an `error` its cleanup has failed.
    Omitted {
        name: String,
        error: Option<String>,
    },
    Publish {
        content_type: Option<String>,
        /// The role is restored, and has passed its checkpoint or made a call since.
        #[serde(default, skip_serializing_if = "is_default")]
        resumed: bool,
        /// As in `Send`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        digest: Option<u64>,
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
        /// As in `Send`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        digest: Option<u64>,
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
        /// Makes it a link for the `send` that follows. It needs a `key`.
        #[serde(default, skip_serializing_if = "is_default")]
        link: Option<Box<LinkRequest>>,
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
        /// As in `Send`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        digest: Option<u64>,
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
        /// The form of [`FromWorker::Undone`] in the stored bundles of release 0.3.0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        undone: Option<String>,
    },
    /// The worker's event loop is blocked, by the frame's instance unless that is 0.
    Blocked {
        /// The stack, or a description. It is empty if a debugger has stopped the process.
        text: String,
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
    /// Follows `cancelled` and the role's cleanup. The instance can compensate the steps whose outcomes have these `order`s.
    Compensable {
        orders: Vec<u64>,
        /// Another such frame follows.
        #[serde(default, skip_serializing_if = "is_default")]
        more: bool,
    },
    /// Confirms `stop`. The requests before it have crossed the stop.
    Stopped,
    Cancelled,
    Aborted,
}

/// The question that a link answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRequest {
    pub to: String,
    pub label: String,
    /// A JSON object with the schemas of the answers' payloads, by label.
    #[serde(default)]
    pub form: String,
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

    pub fn content_type_mut(&mut self) -> Option<&mut String> {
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
            | FromWorker::Done { content_type, .. } => content_type.as_mut(),
            FromWorker::Late(late) => Some(&mut late.content_type),
            FromWorker::Step { call: Some(call), .. } => call.post.as_mut().map(|post| &mut post.content_type),
            _ => None,
        }
    }

    /// Whether it may carry the id of an instance of an earlier connection. The agent ignores that id.
    pub fn outlives_connection(&self) -> bool {
        matches!(self, FromWorker::Late(_) | FromWorker::Undid { .. })
    }

    pub fn post(&self) -> Option<&PostInfo> {
        if let FromWorker::Step { call: Some(call), .. } = self { call.post.as_deref() } else { None }
    }

    pub fn is_foreseen(&self) -> bool {
        matches!(self, FromWorker::Step { call: Some(call), .. } if call.foreseen)
    }

    /// Makes a step wait for its `result`, for a relay that changes or counts outcomes.
    pub fn forbid_running_ahead(&mut self) {
        if let FromWorker::Step { call: Some(call), .. } = self {
            call.ahead = false;
        }
    }

    pub fn is_undo_notice(&self) -> bool {
        matches!(self, FromWorker::Undone { .. })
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
    /// The call in a form that an instance can settle without the role. One that exceeds [`super::INTENT_BYTES`] is ignored.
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
    /// The step is opaque, and the role had no other task at the previous call of its name, so the two cannot have changed places.
    #[serde(skip_serializing_if = "is_default")]
    pub ordered: bool,
    /// The role uses sets whose order differs between processes, so a replay must repeat the recorded `digest`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hashed: bool,
    /// A digest of the attributes that `request` omits as a client's bookkeeping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hidden: Option<String>,
    /// Like `request`, for a step whose signature is incomplete. It only decides whether the step retries one in doubt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// The digests that the signature would have for each small integer that the step captures, if that were one less or one more.
    #[serde(skip_serializing_if = "is_default")]
    pub adjacent: Vec<u64>,
    /// The key of a failed step that was given the same objects, which may have changed since.
    #[serde(skip_serializing_if = "is_default")]
    pub reuses: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub signature: Option<Box<Signature>>,
    /// The line of the app that calls the step, for the error if a replay differs.
    #[serde(skip_serializing_if = "is_default")]
    pub place: Option<String>,
    /// The worker understands `forecast` and `early`.
    #[serde(skip_serializing_if = "is_default")]
    pub ahead: bool,
    /// The role has continued with the outcome from a `forecast`. No `result` answers the request.
    #[serde(skip_serializing_if = "is_default")]
    pub foreseen: bool,
    /// The cluster performs the step, so `result` answers it without `run`.
    #[serde(skip_serializing_if = "is_default")]
    pub post: Option<Box<PostInfo>>,
}

/// The receiver of a post. The body of the `step` frame is the signal's payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostInfo {
    pub session: String,
    /// Of the signal. Without it, the post cancels the child `session`.
    pub name: Option<String>,
    pub role: Option<String>,
    #[serde(default)]
    pub content_type: String,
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

pub fn credit_cost(header: &FromWorker, body: &Bytes) -> u64 {
    let costs = matches!(
        header,
        FromWorker::Send { .. } | FromWorker::Output { .. } | FromWorker::Stream { .. } | FromWorker::Publish { .. }
    );
    if costs { body.len() as u64 + FRAME_CREDIT } else { 0 }
}
