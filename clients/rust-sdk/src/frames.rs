//! Worker protocol 2, as `docs/reference/worker-protocol-2.md` defines it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use crate::payload::{Payload, VALUE_BYTES};

const HEADER_BYTES: usize = 1 << 20;
pub(crate) const BUFFER_BYTES: usize = 64 << 10;
/// Of a child's key or a limit's key, so that a header stays small.
pub(crate) const KEY_BYTES: usize = 1_000;

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Flow {
    pub(crate) key: String,
    pub(crate) priority: i32,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct StepLimit {
    pub(crate) name: String,
    pub(crate) key: String,
}

#[derive(Debug, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct Start {
    pub(crate) session: String,
    pub(crate) role: String,
    pub(crate) incarnation: u64,
    pub(crate) seed: String,
    #[serde(default)]
    pub(crate) stopping: bool,
    #[serde(default)]
    pub(crate) families: BTreeMap<String, Family>,
    #[serde(default)]
    pub(crate) joined: bool,
    pub(crate) recovery: Option<Restart>,
    /// The number of recorded events that the instance repeats.
    #[serde(default)]
    pub(crate) replay: usize,
    pub(crate) replica: Option<usize>,
    #[serde(default)]
    pub(crate) workflow: String,
    /// Whether the agent accepts the frames about signals.
    #[serde(default)]
    pub(crate) signals: bool,
    #[serde(default)]
    pub(crate) public_url: String,
    #[serde(default)]
    pub(crate) stable_keys: bool,
    pub(crate) undo: Option<UndoMode>,
    #[serde(default)]
    pub(crate) trace: Box<Trace>,
    /// The failure of some role can roll this one back.
    #[serde(default)]
    pub(crate) exposed: bool,
    /// Set from feature level 7 on.
    pub(crate) ledger: Option<Box<Ledger>>,
}

impl Start {
    pub(crate) fn matching(&self) -> Option<&Matching> {
        self.ledger.as_ref()?.matching.as_ref()
    }

    pub(crate) fn takes_signatures(&self) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| ledger.matching.is_some() && !ledger.nondeterministic)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Ledger {
    /// Whether the agent accepts `expect`, `unread` and `straggling`.
    pub(crate) extended: bool,
    /// For the key of each callback that a rollback has withdrawn, the execution that becomes part of its next token.
    pub(crate) callbacks: BTreeMap<String, String>,
    pub(crate) settle: Option<Settle>,
    pub(crate) fork: Option<Fork>,
    pub(crate) uuids: UuidInfo,
    nondeterministic: bool,
    /// Set from feature level 8 on.
    matching: Option<Matching>,
    /// Identifies the session in `late`.
    pub(crate) reference: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Matching {
    pub(crate) memos: BTreeMap<String, String>,
    /// The journal has steps without a signature.
    pub(crate) unsigned: bool,
    pub(crate) recorded: Option<Recorded>,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct UuidInfo {
    /// From each of these numbers on, that execution becomes part of the values.
    pub(crate) renewals: Vec<(u64, String)>,
    /// A fork's own UUIDs begin past its line, and above this number.
    pub(crate) borrowed: Option<u64>,
}

/// What a replay has to repeat.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Recorded {
    pub(crate) answers: usize,
    pub(crate) peer: String,
    pub(crate) sends: usize,
    pub(crate) outputs: usize,
    /// Of the open requests.
    pub(crate) keys: BTreeSet<String>,
}

/// What the agent compares to find the record of a request.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RequestSignature {
    pub(crate) version: &'static str,
    /// The name, the digest, and whether the entry is ignored if the other side lacks it.
    pub(crate) arguments: Vec<(String, u64, bool)>,
    pub(crate) varies: Vec<String>,
    /// Tells the functions under one step name apart.
    pub(crate) code: Option<u64>,
    pub(crate) opaque: bool,
    pub(crate) pauses: bool,
    pub(crate) order: Option<Concurrency>,
}

/// What decides the order of an opaque call and a pending one of the same name.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Concurrency {
    Batch,
    Raced,
}

/// What an instance of a fork borrows from other sessions.
#[derive(Debug, Deserialize)]
pub(crate) struct Fork {
    pub(crate) execution: String,
    pub(crate) callbacks: BTreeMap<String, String>,
    pub(crate) originals: Vec<Borrowed>,
}

/// The role sees this session's id until it has had this many answers, and has sent this many messages to `peer`.
#[derive(Debug, Deserialize)]
pub(crate) struct Borrowed {
    pub(crate) session: String,
    pub(crate) answers: usize,
    pub(crate) peer: String,
    pub(crate) sends: usize,
}

/// An interrupted step, which has to be looked up or finished before it can be compensated.
#[derive(Debug, Deserialize)]
pub(crate) struct Settle {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) intent: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Run {
    pub(crate) request: u64,
    pub(crate) unknown: bool,
    pub(crate) timed_out: bool,
    pub(crate) reruns: u32,
    pub(crate) execution: String,
    /// The step's key in the journal, if that is not the requested one.
    pub(crate) assigned: Option<String>,
    /// The key that the call had before a rollback.
    pub(crate) key: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum UndoMode {
    /// Outcomes and checkpoints have to describe their compensations.
    Describe,
    /// The role is down, and only its compensations run.
    Only,
    /// Like `Describe`, but a compensation without a name gets no warning.
    Try,
}

/// What a rollback has to know of a step.
#[derive(Debug, Serialize)]
pub(crate) struct CallInfo {
    pub(crate) digest: Option<String>,
    pub(crate) idempotent: bool,
    pub(crate) compensable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) signature: Option<Box<RequestSignature>>,
    #[serde(flatten)]
    pub(crate) ledger: Option<Box<LedgerCall>>,
}

/// What the ledger records of a step.
#[derive(Clone, Debug, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a frame")]
pub(crate) struct LedgerCall {
    pub(crate) request: String,
    pub(crate) opaque: bool,
    pub(crate) readonly: bool,
    pub(crate) unordered: bool,
    pub(crate) portable: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tokens: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) intent: Option<String>,
}

/// The step of an `adopt` frame. `key` is that of its attempt.
#[derive(Debug, Deserialize)]
pub(crate) struct Adopt {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) order: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Trace {
    pub(crate) traceparent: String,
    pub(crate) tracestate: String,
    /// The last instance was waiting at the end of the journal.
    pub(crate) waited: bool,
}

/// Why a role was restarted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Restart {
    /// `crash`, `exception`, `violation`, `agent`, `dependency`, `rejuvenation` or `disagreement`.
    pub reason: String,
    /// A sentence for people.
    pub cause: String,
    /// The number of recorded events that the role repeats before it does anything new.
    pub replay: usize,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Family {
    pub(crate) size: usize,
    /// Set if the role hands out work to the family.
    pub(crate) pool: Option<Pool>,
    /// Instead of `pool`, if there are several.
    #[serde(default)]
    pub(crate) pools: Vec<Pool>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Pool {
    pub(crate) item: String,
    pub(crate) stop: String,
    #[serde(default)]
    pub(crate) asks_first: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of the frame")]
pub(crate) struct Delivery {
    pub(crate) request: u64,
    pub(crate) from: String,
    pub(crate) label: String,
    pub(crate) taken: u64,
    pub(crate) more: bool,
    pub(crate) ready: bool,
    pub(crate) ended: bool,
    pub(crate) last: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct ChildStatus {
    pub(crate) request: u64,
    pub(crate) id: String,
    pub(crate) status: String,
    pub(crate) reason: String,
}

/// How many messages answer a `receive`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Take {
    One,
    Each,
    Available,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    Ok,
    Error,
    Unknown,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum FromAgent {
    Restore,
    Adopt(Adopt),
    Start(Box<Start>),
    Message(Delivery),
    Child(ChildStatus),
    Run(Run),
    Result {
        request: u64,
        outcome: Outcome,
        order: u64,
        assigned: Option<String>,
    },
    Fired {
        request: u64,
    },
    Signal {
        request: u64,
        number: u64,
    },
    Due {
        #[serde(default)]
        stop: bool,
    },
    Credit {
        bytes: i64,
    },
    Cancel {
        reason: String,
    },
    Undo(UndoOrder),
    Stopping {
        instance: u64,
    },
    Abort {
        #[serde(default)]
        abandoned: bool,
        #[serde(default)]
        stopping: bool,
    },
    #[serde(other)]
    Unknown,
}

impl FromAgent {
    /// Whether the journal records it.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(
            self,
            Self::Message(_) | Self::Result { .. } | Self::Fired { .. } | Self::Child(_) | Self::Signal { .. }
        )
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum ToAgent {
    Hello {
        protocol: u32,
    },
    Send {
        to: String,
        label: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        place: Option<String>,
    },
    Receive {
        request: u64,
        from: Option<String>,
        take: Take,
    },
    Call {
        started: Option<u64>,
        request: Option<u64>,
        key: String,
        name: String,
        app: String,
        timeout_ms: Option<u64>,
        sizes: BTreeMap<String, u32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        flow: Option<Flow>,
        #[serde(skip_serializing_if = "Option::is_none")]
        signature: Option<Box<RequestSignature>>,
    },
    Step {
        request: u64,
        key: String,
        name: String,
        attempt: u32,
        begin: bool,
        compensates: Option<u64>,
        grace_ms: Option<u64>,
        timeout_ms: Option<u64>,
        call: CallInfo,
        #[serde(skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<StepLimit>,
    },
    Complete {
        request: u64,
        outcome: Outcome,
        error: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        failure: Option<Facts>,
    },
    Late(Box<LateSuccess>),
    Undid {
        id: u64,
        error: Option<String>,
    },
    Sleep {
        request: u64,
        key: String,
        ms: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        at: Option<u64>,
    },
    Listen {
        request: u64,
        key: String,
        name: String,
        callback: bool,
        timeout_ms: Option<u64>,
        type_name: String,
        exclusive: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        saved: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        signature: Option<Box<RequestSignature>>,
    },
    Expect {
        name: String,
        callback: bool,
        web: bool,
        form: String,
    },
    Unread {
        signal: u64,
    },
    Straggling {
        requests: Vec<u64>,
    },
    Withdraw {
        key: String,
    },
    Reply {
        signal: u64,
        error: Option<String>,
        mistyped: bool,
    },
    Callback {
        token: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        closed: bool,
        public_url: String,
    },
    Label {
        key: String,
        value: String,
    },
    Publish,
    Output,
    Stream {
        step: Option<u64>,
    },
    Checkpoint {
        stopped: bool,
    },
    Log {
        level: String,
        text: String,
        /// The key of a step whose late success is compensated. Only below feature level 8.
        #[serde(skip_serializing_if = "Option::is_none")]
        undone: Option<String>,
    },
    Drawn {
        number: u64,
        saved: bool,
        forked: bool,
    },
    Memo {
        key: String,
        value: String,
        lasting: bool,
        disputed: bool,
    },
    Idle {
        seen: u64,
    },
    Done {
        compensations: bool,
        error: Option<String>,
    },
    Failed {
        error: String,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        diverged: bool,
    },
    Cancelled,
    Aborted,
}

/// How an attempt has ended without a result. The agent concludes from it whether the step has failed or is in doubt.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Facts {
    pub(crate) cause: Cause,
    pub(crate) lookup: Option<Lookup>,
    pub(crate) retry: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    Raised,
    Terminal,
    Unsure,
    TimedOut,
    Unstorable,
    Interrupted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Lookup {
    Unused,
    Failed,
    Empty,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct LateSuccess {
    pub(crate) id: u64,
    pub(crate) reference: u64,
    pub(crate) role: String,
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) attempt: u32,
    pub(crate) origin: Option<String>,
    pub(crate) execution: String,
    pub(crate) idempotent: bool,
    pub(crate) has_lookup: bool,
    pub(crate) abandoned: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct UndoOrder {
    pub(crate) id: u64,
    /// Absent if the worker has to forget the success.
    pub(crate) after_ms: Option<u64>,
    pub(crate) execution: String,
}

/// A header with the keys that many types share.
#[derive(Serialize, Deserialize)]
struct Header<H> {
    #[serde(flatten)]
    kind: H,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    content_type: String,
    #[serde(default, skip_serializing)]
    now: u64,
}

#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) instance: u64,
    pub(crate) kind: FromAgent,
    /// 0 if the frame does not advance the role's clock.
    pub(crate) now_ms: u64,
    pub(crate) payload: Payload,
}

/// Reads the next frame; `None` when the agent has closed the socket.
pub(crate) async fn read(socket: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Option<Frame>> {
    if socket.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let instance = socket.read_u64().await?;
    let (header_bytes, body_bytes) = (socket.read_u32().await? as usize, socket.read_u32().await? as usize);
    if header_bytes > HEADER_BYTES || body_bytes > VALUE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame exceeds the size limits"));
    }
    let mut bytes = vec![0; header_bytes + body_bytes];
    socket.read_exact(&mut bytes).await?;
    let Header { kind, content_type, now } = serde_json::from_slice(&bytes[..header_bytes])?;
    let payload = Payload { content_type, data: Bytes::from(bytes).slice(header_bytes..) };
    Ok(Some(Frame { instance, kind, now_ms: now, payload }))
}

/// The frames that wait for the socket. Each instance's credit bounds its share.
#[derive(Clone)]
pub(crate) struct Outbox(mpsc::UnboundedSender<(u64, ToAgent, Payload)>);

impl Outbox {
    /// Returns the outbox, and the future that writes its frames.
    pub(crate) fn new(socket: impl AsyncWrite + Unpin) -> (Self, impl Future<Output = io::Result<()>>) {
        let (sender, mut frames) = mpsc::unbounded_channel::<(u64, ToAgent, Payload)>();
        let writer = async move {
            let mut socket = BufWriter::with_capacity(BUFFER_BYTES, socket);
            while let Some((instance, kind, Payload { content_type, data })) = frames.recv().await {
                let header = serde_json::to_vec(&Header { kind, content_type, now: 0 })?;
                socket.write_u64(instance).await?;
                socket.write_u64((header.len() as u64) << 32 | data.len() as u64).await?;
                socket.write_all(&header).await?;
                socket.write_all(&data).await?;
                if frames.is_empty() {
                    socket.flush().await?;
                }
            }
            Ok(())
        };
        (Outbox(sender), writer)
    }

    pub(crate) fn to(&self, instance: u64) -> Port {
        Port { instance, outbox: self.clone() }
    }
}

/// The outbox of one instance.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) instance: u64,
    outbox: Outbox,
}

impl Port {
    pub(crate) fn write(&self, kind: ToAgent) {
        self.write_with(kind, Payload::default());
    }

    pub(crate) fn write_with(&self, kind: ToAgent, payload: Payload) {
        // The process exits when the writer has ended.
        let _ = self.outbox.0.send((self.instance, kind, payload));
    }
}
