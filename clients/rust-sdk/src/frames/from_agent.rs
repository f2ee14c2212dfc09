//! Defines the frames (messages) that a worker receives from its agent, such as an order to run a step or a message from another role.

use std::collections::VecDeque;

use futures::channel::oneshot;
use serde::Deserialize;

use super::calls::Outcome;
use super::start::Start;
use crate::payload::Payload;

#[derive(Debug)]
pub(crate) struct Frame<K = FromAgent> {
    pub(crate) instance: u64,
    pub(crate) kind: K,
    /// 0 if the frame does not advance the role's clock.
    pub(crate) now_ms: u64,
    pub(crate) payload: Payload,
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
        #[serde(default)]
        backoff_ms: u64,
    },
    Compensate {
        order: u64,
    },
    Forecast {
        after: u64,
        steps: VecDeque<Foreseen>,
    },
    Fired {
        request: u64,
    },
    Signal {
        request: u64,
        number: u64,
        /// Its sender waits for no reply.
        #[serde(default)]
        unheard: bool,
    },
    Due {
        #[serde(default)]
        stop: bool,
    },
    Credit {
        bytes: i64,
    },
    Stop {
        reason: String,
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
    Attached(Attached),
    Renewed {
        number: u64,
    },
    Part,
    Reserve {
        count: u32,
    },
    Unreserve {
        count: u32,
    },
    Reclaim {
        instance: u64,
        attempts: Vec<Claim>,
    },
    Recorded {
        grants: Vec<String>,
    },
    Close(Close),
    /// A test asks whether only another frame can make the role do anything. An instance that has ended drops the sender.
    #[serde(skip)]
    Probe(oneshot::Sender<bool>),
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

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Run {
    pub(crate) request: u64,
    /// The step may have acted, and is not idempotent.
    pub(crate) lookup: bool,
    pub(crate) timed_out: bool,
    pub(crate) reruns: u32,
    pub(crate) execution: String,
    /// The step's key in the journal, if that is not the requested one.
    pub(crate) assigned: Option<String>,
    /// The key that the call had before a rollback.
    pub(crate) key: Option<String>,
    /// JSON that an operator has supplied as the result. It overrides `timed_out`.
    pub(crate) supplied: Option<String>,
    /// Set if the attempt may outlive the connection.
    pub(crate) grant: Option<String>,
    pub(crate) takeover_ms: Option<u64>,
    /// The time until the session or an ancestor times out.
    pub(crate) remaining_ms: Option<u64>,
    /// The JSON that an earlier attempt has last reported.
    pub(crate) heartbeat: Option<String>,
}

/// A recorded step, with the compared parts of its signature and the keys of its `result`.
#[derive(Debug, Deserialize)]
pub(crate) struct Foreseen {
    pub(crate) key: String,
    pub(crate) version: String,
    pub(crate) arguments: Vec<(String, u64, bool)>,
    pub(crate) code: Option<u64>,
    pub(crate) order: u64,
    pub(crate) content_type: String,
    pub(crate) now: u64,
    /// The size of its result.
    pub(crate) length: usize,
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

impl ChildStatus {
    /// Whether the child has started, or has completed.
    pub(crate) fn is_success(&self) -> bool {
        matches!(self.status.as_str(), "queued" | "completed")
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct UndoOrder {
    pub(crate) id: u64,
    /// Absent if the worker has to forget the success.
    pub(crate) after_ms: Option<u64>,
    /// This agent cannot judge a rerouted success now.
    #[serde(default)]
    pub(crate) retry: bool,
    pub(crate) execution: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Attached {
    pub(crate) connection: String,
    pub(crate) lease_ms: u64,
    #[serde(default)]
    pub(crate) parts: bool,
    #[serde(default)]
    pub(crate) reserves: bool,
}

/// An attempt that `reclaim` asks for.
#[derive(Debug, Deserialize)]
pub(crate) struct Claim {
    pub(crate) grant: String,
    pub(crate) request: u64,
    #[serde(default)]
    pub(crate) streamed: usize,
}

/// Why a connection has ended.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Close {
    pub(crate) code: CloseCode,
    pub(crate) message: String,
    /// The verdicts of a trial replay.
    pub(crate) report: Option<serde_json::Value>,
}

impl Close {
    /// Stands in for the frame if the agent has sent none.
    pub(crate) fn lost(cause: impl std::fmt::Display) -> Self {
        Close { message: cause.to_string(), ..Close::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CloseCode {
    Drained,
    Unauthenticated,
    Forbidden,
    Invalid,
    Unregistered,
    Unavailable,
    Stopped,
    #[default]
    #[serde(other)]
    Other,
}
