//! Defines `Call`, the record of one step, timer, wait or child session, from which a rollback decides whether to reuse or undo it. Its
//! stored layout is in the [`codec`](crate::codec).

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::ledger::KeyOffer;
use super::ledger::precedence::Precedence;
use super::signature::Signature;
use super::timers::Deadline;
use crate::journal::Signal;
use crate::limits;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    pub detail: Detail,
    pub form: Form,
    /// The name of the step or callback, or the child's id.
    pub name: String,
    /// A digest of the arguments. Absent if the worker sent none.
    pub arguments: Option<u64>,
    /// The arguments for display.
    pub shown: String,
    /// A digest of the whole request, which includes a step's function and receiver. Absent if the worker sent none.
    pub request: Option<u64>,
    /// What a replay has to request. Absent below level 8, and from the workers of earlier releases.
    pub signature: Option<Box<Signature>>,
    /// The names of the callbacks whose tokens are in the request.
    pub callbacks: Vec<String>,
    /// The role's position when it made the call.
    pub position: u64,
    pub execution: String,
    /// The key under which it was first requested, if a request with another key has claimed it. One of another member of a pool
    /// has the form `@ROLE@JOINED@KEY`.
    pub origin: Option<String>,
    /// When its role joined its family. Absent if the worker cannot run a step under another member's key.
    pub joined: Option<u64>,
    /// When an effect that a failure can roll back was first requested.
    pub moment: Option<Moment>,
    pub place: Precedence,
    /// It has claimed an orphan whose report stays, so it is not listed again.
    pub is_reported: bool,
    /// This and `is_unkeyed` describe the attempts under its key. Workers choose the keys, so any kind of call can have them.
    pub doubt: Option<Doubt>,
    /// It has succeeded after a draw and without its idempotency key, so its provider may know it by a UUID.
    pub is_unkeyed: bool,
    /// It has succeeded after its caller stopped waiting, and is neither claimed nor compensated.
    pub is_unreceived: bool,
    pub heartbeat: Option<Box<Heartbeat>>,
    /// Set for a step in doubt that an equal call can continue, and for that call.
    pub offer: Option<KeyOffer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Step,
    Child,
    Timer,
    Wait,
    Callback,
}

/// A call's [`Kind`], with the fields that only this kind has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Detail {
    Step(StepDetail),
    /// `started_as` is the id that it got, if an earlier session with its parent's id had taken the requested one.
    Child {
        started_as: Option<String>,
    },
    /// It has a deadline only if it stands for a wait that has timed out.
    Timer {
        deadline: Option<Box<Deadline>>,
    },
    /// It has a deadline only if it has a timeout.
    Wait {
        deadline: Option<Box<Deadline>>,
    },
    /// `rejected` is the number of the last delivery that its role has rejected.
    Callback {
        rejected: Option<u64>,
        /// For a link, the external role to which the next message is a question.
        asks: Option<RoleId>,
    },
}

impl Default for Detail {
    fn default() -> Self {
        Detail::Step(StepDetail::default())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "a worker declares each separately")]
pub struct StepDetail {
    pub is_idempotent: bool,
    pub is_readonly: bool,
    pub has_compensation: bool,
    /// If it is a compensation, the `order` of the outcome that it undoes.
    pub compensates: Option<u64>,
    pub settlement: Settlement,
    /// The request has values that the worker cannot encode, and that the digests omit.
    pub is_opaque: bool,
    /// A digest of what [`Call::request`] omits. A claim with another one is reported.
    pub hidden: Option<u64>,
    /// A replay may make this call under another key, and is stopped if it does.
    pub is_unordered: bool,
}

/// The progress that a step has last reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// That of the call at the time. Under another idempotency key, the step starts afresh.
    pub execution: String,
    pub json: String,
}

/// Whether a worker can finish a step without its role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Settlement {
    /// `intent` is the encoded call, and is not empty.
    Open { intent: String },
    /// The call was not encoded, has succeeded, or was given up. The stored layout does not say which, so no rule may depend on that.
    #[default]
    Closed,
}

impl Settlement {
    pub fn of(intent: String) -> Self {
        if intent.is_empty() { Settlement::Closed } else { Settlement::Open { intent } }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// A step or child that was recorded at level 6, or inferred from the journal.
    #[default]
    Bare,
    /// Its request was recorded under the ledger's rules.
    Full,
}

/// The agent's conclusion about the attempts of a step. A number is that of the last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Doubt {
    /// It has only raised errors, and a retry is due or running. That counts only if a cut or a stop abandons the step.
    Raised(u32),
    /// An attempt has timed out, was interrupted, or has returned something that cannot be stored.
    Unknown(u32),
    /// A detached leftover stands for whatever it has done.
    Detached,
    /// It is not in doubt, because each attempt was refused or is [unclear](super::ledger::UnclearSteps). A retry or an equal call
    /// may follow under its key. From feature level 13 on.
    Failed(u32),
}

/// The numbers of a session's rollbacks and of a role's messages so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub cuts: u64,
    pub sent: u64,
    pub received: u64,
}

impl Call {
    pub fn new(detail: Detail) -> Self {
        Call { detail, form: Form::Full, ..Call::default() }
    }

    /// Stands for a step that has attempts in the journal, and no recorded call.
    pub(crate) fn inferred(name: &str, execution: &str, is_idempotent: bool) -> Self {
        let detail = Detail::Step(StepDetail { is_idempotent, ..StepDetail::default() });
        Call { detail, name: name.to_owned(), execution: execution.to_owned(), ..Call::default() }
    }

    pub fn bytes(&self) -> usize {
        size_of::<u64>() * 16
            + self.name.len()
            + self.shown.len()
            + self.request_bytes()
            + self.progress().map_or(0, str::len)
    }

    /// The JSON of its last heartbeat.
    pub fn progress(&self) -> Option<&str> {
        self.heartbeat.as_ref().filter(|it| it.execution == self.execution).map(|it| it.json.as_str())
    }

    /// Whether it has a field of feature level 8.
    pub(crate) fn uses_matching(&self) -> bool {
        self.signature.is_some()
            || self.joined.is_some()
            || self.deadline().is_some()
            || matches!(self.detail, Detail::Callback { rejected: Some(_), .. })
            || self.step().is_some_and(|step| step.hidden.is_some())
            || self.doubt.is_some()
            || self.is_unkeyed
            || self.place.ranked_as.is_some()
            || self.place.after.as_ref().is_some_and(|after| !after.uncut.is_empty())
    }

    /// The size of its intent and its signature.
    pub(crate) fn request_bytes(&self) -> usize {
        self.intent().map_or(0, str::len) + self.signature.as_deref().map_or(0, Signature::bytes)
    }

    pub fn kind(&self) -> Kind {
        match self.detail {
            Detail::Step(_) => Kind::Step,
            Detail::Child { .. } => Kind::Child,
            Detail::Timer { .. } => Kind::Timer,
            Detail::Wait { .. } => Kind::Wait,
            Detail::Callback { .. } => Kind::Callback,
        }
    }

    pub fn is_child(&self) -> bool {
        self.kind() == Kind::Child
    }

    pub fn step(&self) -> Option<&StepDetail> {
        if let Detail::Step(step) = &self.detail { Some(step) } else { None }
    }

    pub fn is_idempotent(&self) -> bool {
        self.step().is_some_and(|step| step.is_idempotent)
    }

    pub fn is_readonly(&self) -> bool {
        self.step().is_some_and(|step| step.is_readonly)
    }

    pub fn has_compensation(&self) -> bool {
        self.step().is_some_and(|step| step.has_compensation)
    }

    pub fn is_opaque(&self) -> bool {
        self.step().is_some_and(|step| step.is_opaque)
    }

    pub fn is_unordered(&self) -> bool {
        self.step().is_some_and(|step| step.is_unordered)
    }

    pub fn compensates(&self) -> Option<u64> {
        self.step()?.compensates
    }

    pub fn intent(&self) -> Option<&str> {
        if let Settlement::Open { intent } = &self.step()?.settlement { Some(intent) } else { None }
    }

    pub fn close_settlement(&mut self) {
        if let Detail::Step(step) = &mut self.detail {
            step.settlement = Settlement::Closed;
        }
    }

    pub fn deadline(&self) -> Option<&Deadline> {
        let (Detail::Timer { deadline } | Detail::Wait { deadline }) = &self.detail else { return None };
        deadline.as_deref()
    }

    /// Whether this call, which is no leftover, has claimed one that had an outcome.
    pub fn has_claimed_outcome(&self) -> bool {
        self.place.rank.is_some()
    }

    /// Identifies the interaction that has this key in the role's journal. No other execution uses the same id.
    pub fn id(&self, key: &str) -> String {
        interaction_id(self.origin.as_deref().unwrap_or(key), &self.execution)
    }

    /// Whether performing it may change the outside world.
    pub fn is_effect(&self) -> bool {
        match &self.detail {
            Detail::Step(step) => !step.is_readonly && step.compensates.is_none(),
            Detail::Child { .. } => true,
            Detail::Timer { .. } | Detail::Wait { .. } | Detail::Callback { .. } => false,
        }
    }

    /// Whether it is a callback, and one of these signals is a delivery that its role has not rejected.
    pub fn is_delivered(&self, signals: &[Signal]) -> bool {
        let Detail::Callback { rejected, .. } = self.detail else { return false };
        signals.iter().any(|it| it.label == self.name && Some(it.number) > rejected)
    }

    /// The name under which reports list it.
    pub fn listed_name(&self) -> &str {
        if let Detail::Child { started_as: Some(id) } = &self.detail { id } else { &self.name }
    }

    /// The call for display.
    pub fn describe(&self) -> String {
        match self.kind() {
            Kind::Step => format!("step `{}{}`", crate::printable::excerpt(&self.name, limits::NAME_BYTES), self.shown),
            Kind::Child => format!("child `{}{}`", self.listed_name(), self.shown),
            Kind::Timer => "a timer".to_owned(),
            Kind::Wait => "a wait".to_owned(),
            Kind::Callback => "a callback".to_owned(),
        }
    }
}

/// The id of the interaction that an execution requests under a key. The first execution is empty.
pub fn interaction_id(key: &str, execution: &str) -> String {
    if execution.is_empty() { key.to_owned() } else { format!("r{execution}:{key}") }
}

/// The execution and the key of an [`interaction_id`].
pub fn split_id(id: &str) -> (&str, &str) {
    let is_execution =
        |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit() || b".+".contains(&it));
    id.strip_prefix('r').and_then(|rest| rest.split_once(':')).filter(|(it, _)| is_execution(it)).unwrap_or(("", id))
}

/// The round in which a key was made. The SDKs begin keys with it; any other key is of round 0.
pub fn round_of(key: &str) -> u64 {
    key.split_once(['/', '.']).and_then(|(round, _)| round.parse().ok()).unwrap_or(0)
}
