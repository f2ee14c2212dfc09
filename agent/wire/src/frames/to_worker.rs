//! Defines the frames that an agent sends to a worker, such as those that start a role's instance or answer its requests.

use std::collections::BTreeMap;

use rekindle_model::journal::Verdict;
use rekindle_protocol::image::StateId;
use serde::{Deserialize, Serialize};

use super::{FamilyInfo, LedgerInfo, Restart, Trace, Undo, is_default};
use crate::grants::{Reclaimed, Tenure};
use crate::machine::Machine;
use crate::matching::Foreseen;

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
        #[serde(default, skip_serializing_if = "is_default")]
        ledger: Option<Box<LedgerInfo>>,
    },
    /// Answers `listen`.
    Signal {
        request: u64,
        number: u64,
        content_type: String,
        now: u64,
        /// Its sender waits for no reply.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unheard: bool,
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
        /// The step may have acted and is not idempotent. The worker calls its lookup first, or without one reports an interruption.
        #[serde(default, skip_serializing_if = "is_default")]
        lookup: bool,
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
        /// JSON that an operator has supplied. The worker completes the attempt with it, and does not run the step. `timed_out` is set
        /// too, so that a worker which ignores this key does not run the step either.
        #[serde(default, skip_serializing_if = "is_default")]
        supplied: Option<String>,
        /// Set if the attempt outlives the connection of its attached worker.
        #[serde(flatten)]
        tenure: Option<Box<Tenure>>,
        /// The current time, if the role may continue with a success without waiting for `result`.
        #[serde(default, skip_serializing_if = "is_default")]
        early: Option<u64>,
        /// The time until the session or an ancestor times out.
        #[serde(default, skip_serializing_if = "is_default")]
        remaining_ms: Option<u64>,
        /// The JSON of the last heartbeat under the step's idempotency key.
        #[serde(default, skip_serializing_if = "is_default")]
        heartbeat: Option<String>,
    },
    /// The answers to the requests that follow the request `after`, if those equal their records. The body has their results in a row.
    Forecast {
        after: u64,
        steps: Vec<Foreseen>,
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
        /// The wait before the next attempt, if one follows and the step has not asked for another wait.
        #[serde(default, skip_serializing_if = "is_default")]
        backoff_ms: u64,
    },
    Fired {
        request: u64,
        now: u64,
    },
    /// Answers `elapse`, or repeats a firing from the journal. It has its place among the answers, but does not count as one.
    Elapsed {
        timers: String,
        firing: Firing,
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
    /// The session is stopping, and the role is in edition 3. It has its place among the answers, and ends no request.
    Stop {
        reason: String,
    },
    Cancel {
        reason: String,
    },
    /// The instance runs the compensation of the step whose outcome has this `order`.
    Compensate {
        order: u64,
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

/// What a worker does with the timers of an `elapsed` frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Firing {
    /// It fires them once the role has set them. The frame answers no `elapse`.
    Replayed,
    Recorded,
    /// It fires them without a record, as when a replay cannot continue otherwise.
    Unrecorded,
    /// It asks again if they are still due, because the replay has continued meanwhile.
    Declined,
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
