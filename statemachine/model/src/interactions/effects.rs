//! Records one role's steps, timers, waits and child sessions since its checkpoint, and the leftovers of rollbacks. This is the role's part
//! of the [ledger](super::ledger).
//!
//! The agent and the state machine apply the same changes to this record, so they agree on it.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

pub use super::call::{Call, Detail, Form, Moment, Settlement, StepDetail};
use super::ledger::{
    Class, Deadline, Disposition, Doubt, Draws, Holdings, Kind, Predecessors, RepairState, Replays, Standing, Supplied,
    UnclearSteps, Untaken,
};
use crate::journal::{Attempt, Checkpoint, Event, StepOutcome, Verdict};
use crate::limits;
use crate::rollback::{Cut, Origin};
use crate::session::lifecycle::Status;
use crate::values::payload::Payload;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Names the role's last rollback. It is part of the idempotency keys of new steps.
    pub execution: String,
    /// Added to the numbers of an external role's questions, so that none is used twice.
    pub withdrawn_questions: u64,
    /// The calls since the role's checkpoint, by the key of the step or child. Boxed, because a waiting role has just one.
    pub calls: BTreeMap<String, Box<Call>>,
    /// The leftovers, by [`Call::id`]. Those of level 6 are stored under their keys.
    pub displaced: BTreeMap<String, Displaced>,
    /// Whether a rollback has cut the role under the ledger's rules. If so, all its timers and waits have a [`Call`].
    pub was_cut: bool,
    /// For each key whose callback was withdrawn, the execution from which its next token derives.
    pub callback_executions: BTreeMap<String, String>,
    /// The ids that displaced children have asked for. A later child with such an id gets a suffix.
    pub child_ids: BTreeSet<String>,
    /// The stable return of a nondeterministic role, with its result. The journal stays, for compensations, rewinds and forks.
    pub returned: Option<Box<Checkpoint>>,
    pub(crate) replays: Option<Box<Replays>>,
    /// The steps in doubt from before the role's checkpoint that a stop can compensate or an equal call can continue, by key.
    pub(crate) passed_doubts: BTreeMap<String, Call>,
    /// The reversible leftovers in doubt that were reported and withdrawn, with their keys. Their code may still succeed.
    pub(crate) listed_doubts: Vec<(String, Call)>,
    pub(crate) draws: Option<Box<Draws>>,
    /// Those of withdrawn waits, each with the last round that the role had reached.
    pub(crate) deadlines: Vec<(u64, Deadline)>,
    /// The steps that a rewind has withdrawn, and whose idempotency keys an equal call keeps, by [`Call::id`].
    pub retries: BTreeMap<String, Displaced>,
    /// The results that operators have supplied, by the key of the step.
    pub supplied: BTreeMap<String, Supplied>,
    /// The reversible steps whose results no code has taken, by key.
    pub untaken: BTreeMap<String, Untaken>,
    pub(crate) unclear: Option<Box<UnclearSteps>>,
}

impl Effects {
    pub fn call(&self, key: &str) -> Option<&Call> {
        self.calls.get(key).map(Box::as_ref)
    }

    pub fn calls(&self) -> impl Iterator<Item = (&String, &Call)> {
        self.calls.iter().map(|(key, call)| (key, &**call))
    }

    /// Displaces the calls past a cut at level 6. `removed` are the role's events past it, and `open` its attempts without an outcome. See
    /// [`Rollbacks`](crate::rollback::Rollbacks) for the two `order`s. Returns the key, name and fate of each step.
    pub fn cut(
        &mut self,
        (cut, origin): (&Cut, Origin),
        (removed, open): (&[Event], &[Attempt]),
        (inherited, unrecorded): (u64, u64),
    ) -> Vec<(String, String, Fate)> {
        while self.displaced.len() > limits::DISPLACED_CALLS {
            self.displaced.pop_first();
        }
        let mut keys: Vec<String> = Vec::new();
        for outcome in removed.iter().filter_map(Event::outcome) {
            let outcomes = &mut self.displace(&outcome.attempt, outcome.order > unrecorded, &mut keys).outcomes;
            let at = outcomes.partition_point(|other| other.attempt.number < outcome.attempt.number);
            outcomes.insert(at, outcome.clone());
        }
        for attempt in open {
            self.displace(attempt, false, &mut keys).open = Some(attempt.key.clone());
        }
        let others = self.calls.extract_if(.., |_, call| call.position >= cut.to);
        for (key, call) in others.filter(|(_, call)| call.is_child() || !origin.is_manual()) {
            self.displaced.entry(key).or_insert(Displaced { call: *call, ..Displaced::default() });
        }
        self.forget_compensated();
        self.withdrawn_questions += removed.iter().filter(|it| matches!(it, Event::Received { .. })).count() as u64;
        keys.into_iter().filter_map(|key| self.decide(key, origin, inherited)).collect()
    }

    /// `is_idempotent` applies if the step has no [`Call`].
    fn displace(&mut self, attempt: &Attempt, is_idempotent: bool, keys: &mut Vec<String>) -> &mut Displaced {
        let key = attempt.step();
        let call = self.calls.remove(key);
        if call.is_some() || !self.displaced.contains_key(key) {
            keys.push(key.to_owned());
        }
        let unrecorded = || Call::inferred(&attempt.name, &self.execution, is_idempotent);
        let fresh = || Displaced { call: call.map_or_else(unrecorded, |call| *call), ..Displaced::default() };
        self.displaced.entry(key.to_owned()).or_insert_with(fresh)
    }

    /// Drops the steps that a stopping session has already compensated.
    pub(super) fn forget_compensated(&mut self) {
        let succeeded = |it: &Displaced| it.outcomes.last().filter(|it| it.verdict == Verdict::Ok).map(|it| it.order);
        let undone: BTreeSet<u64> =
            self.displaced.values().filter_map(|it| succeeded(it).and(it.call.compensates())).collect();
        self.displaced.retain(|_, it| succeeded(it).is_none_or(|order| !undone.contains(&order)));
    }

    fn decide(&mut self, key: String, origin: Origin, inherited: u64) -> Option<(String, String, Fate)> {
        let step = self.displaced.get_mut(&key)?;
        step.is_discarded = origin.is_manual();
        let is_foreign = origin == Origin::Fork || step.outcomes.last().is_some_and(|it| it.order <= inherited);
        // The operator who requested the rewind has seen which steps it cannot compensate.
        let is_accepted = origin.is_manual() && step.to_compensate().is_some_and(|it| !it.value.describes_undo());
        if step.call.has_compensation() && (is_foreign || is_accepted) {
            (step.consent, step.is_discarded) = (Consent::Given, true);
        }
        if step.call.is_idempotent() {
            step.outcomes.retain(|outcome| outcome.verdict == Verdict::Ok);
        }
        let (name, fate) = (step.call.name.clone(), step.fate());
        if step.is_discarded && step.open.is_none() && step.to_compensate().is_none() {
            self.displaced.remove(&key);
        }
        Some((key, name, fate))
    }

    /// Records the outcome of a step that was running at the rollback.
    pub fn complete(&mut self, outcome: &StepOutcome) {
        if self.complete_untaken(outcome) {
            return;
        }
        if let Some(step) = self.displaced.get_mut(outcome.attempt.step()) {
            step.open = None;
            if outcome.verdict == Verdict::Ok || !step.call.is_idempotent() {
                step.outcomes.push(outcome.clone());
            }
        }
    }

    /// Records a call. At level 6, a displaced call with the same key is reused if it has the same `execution`, and replaced otherwise.
    pub fn note(&mut self, key: &str, call: &Call, attempt: &str) {
        if let Some(earlier) = self.displaced.get_mut(key).filter(|_| call.form == Form::Bare) {
            earlier.outcomes.retain(|outcome| outcome.attempt.key != attempt);
            earlier.open.take_if(|open| open == attempt);
            if earlier.call.execution != call.execution || (earlier.outcomes.is_empty() && earlier.open.is_none()) {
                self.displaced.remove(key);
            }
        }
        let mut call = Box::new(call.clone());
        self.inherit_deadline(key, &mut call);
        self.calls.insert(key.to_owned(), call);
    }

    /// Notes that a child has started under another id than the requested one.
    pub fn rename_child(&mut self, requested: &str, id: &str) {
        let mut calls =
            self.calls.values_mut().map(Box::as_mut).chain(self.displaced.values_mut().map(|it| &mut it.call));
        if let Some(call) = calls.find(|it| it.is_child() && it.form == Form::Full && it.name == requested) {
            call.detail = Detail::Child { started_as: Some(id.to_owned()) };
        }
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        let untaken = self.untaken.values_mut().filter_map(|step| step.outcome.as_mut());
        self.displaced.values_mut().flat_map(|step| &mut step.outcomes).chain(untaken).map(|outcome| &mut outcome.value)
    }

    pub fn values(&self) -> impl Iterator<Item = &Payload> {
        let untaken = self.untaken.values().filter_map(|step| step.outcome.as_ref());
        self.displaced.values().flat_map(|step| &step.outcomes).chain(untaken).map(|outcome| &outcome.value)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Displaced {
    pub call: Call,
    /// The outcomes of its attempts past the line.
    pub outcomes: Vec<StepOutcome>,
    /// The key of an attempt that began and has no outcome.
    pub open: Option<String>,
    /// An operator has asked for it to run again.
    pub is_discarded: bool,
    pub consent: Consent,
    /// Its key in the journal from which it was removed. Empty at level 6.
    pub key: String,
    pub standing: Standing,
    /// The number of the rollback that displaced it.
    pub cut: u64,
    /// The last round that its role had reached then.
    pub round: u64,
    /// It is an orphan whose order or foundation has changed, so a claim does not remove its report.
    pub is_disturbed: bool,
    /// The last UUIDs past the line that its request may hold.
    pub(crate) holdings: Holdings,
    /// How the child has ended, if its role had seen that.
    pub child_status: Option<Status>,
    /// It belongs to the run that has stopped. It needs no report, and the cleanup may still claim it.
    pub is_final: bool,
    /// An operator has accepted new code with another order, so an equal request claims it at any point.
    pub is_loose: bool,
    pub disposition: Option<Disposition>,
    /// Set from the cut of a repair until its conclusion, and after that for its orphans.
    pub repair: Option<RepairState>,
}

impl Displaced {
    /// The outcome that has to be compensated.
    pub fn to_compensate(&self) -> Option<&StepOutcome> {
        let is_due = match self.standing {
            Standing::Unsorted => self.call.has_compensation() && self.consent != Consent::Given,
            Standing::Undoing => true,
            Standing::Pending | Standing::Kept | Standing::Orphaned | Standing::Detached => false,
        };
        self.success().filter(|_| is_due)
    }

    pub fn success(&self) -> Option<&StepOutcome> {
        self.outcomes.last().filter(|outcome| outcome.verdict == Verdict::Ok)
    }

    fn may_have_run(&self) -> bool {
        let has_acted = self.outcomes.last().is_some_and(|it| it.verdict != Verdict::Error);
        self.open.is_some() || self.call.is_unknown() || (has_acted && self.call.doubt != Some(Doubt::Detached))
    }

    /// Whether it is a step of unknown outcome that a worker can look up or finish, so that it can be compensated.
    pub fn needs_settling(&self) -> bool {
        (self.open.is_some() || self.is_in_doubt()) && self.call.can_be_settled()
    }

    pub fn class(&self) -> Class {
        let can_undo = self.call.has_compensation() && self.success().is_some_and(|it| it.value.describes_undo());
        match self.call.kind() {
            _ if self.is_final => Class::Inert,
            Kind::Step if self.call.is_readonly() => Class::ReadOnly,
            Kind::Step if self.call.compensates().is_some() || !(self.may_have_run() || self.needs_settling()) => {
                Class::Inert
            }
            Kind::Step if can_undo || self.needs_settling() => Class::Reversible,
            Kind::Child if self.is_discarded => Class::Inert,
            Kind::Step | Kind::Child => Class::Irreversible,
            Kind::Timer => Class::ReadOnly,
            Kind::Wait | Kind::Callback => Class::Inert,
        }
    }

    /// Whether it is an effect that stays in the outside world, and that its role has to claim.
    pub fn is_owed(&self) -> bool {
        self.standing == Standing::Kept && self.class().is_effect()
    }

    /// Whether its outcome had reached a request with these predecessors. `role` is its own.
    pub fn precedes(&self, role: RoleId, after: &Predecessors) -> bool {
        let role = self.call.place.ranked_as.unwrap_or(role);
        self.cut >= after.cut && self.call.place.rank.is_some_and(|rank| rank <= after.rank_of(role))
    }

    /// Whether the step may have had an external effect that running it again would repeat.
    pub fn has_effect(&self) -> bool {
        self.may_have_run() && (!self.call.is_idempotent() || self.call.has_compensation())
    }

    fn fate(&self) -> Fate {
        match self.to_compensate() {
            Some(outcome) if outcome.value.describes_undo() => Fate::Compensated,
            Some(_) => Fate::Uncompensated,
            None if !self.is_discarded && self.call.arguments.is_some() && !self.outcomes.is_empty() => Fate::Kept,
            None if self.has_effect() => Fate::Uncompensated,
            None => Fate::Repeated,
        }
    }
}

/// Whether the session may continue although the effect can be neither reused nor undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consent {
    #[default]
    NotAsked,
    /// The session is paused until an operator consents.
    Asked,
    Given,
}

/// How a rollback treats a step past the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    Compensated,
    /// Its outcome is reused if the role repeats the call.
    Kept,
    /// It runs again, which is harmless: it is read-only, has failed, or is idempotent and keeps its key.
    Repeated,
    /// Its effect stays, and it may run again.
    Uncompensated,
    /// No rollback is involved: a replay has requested it differently, and has continued.
    Changed,
    /// It has no outcome yet. A rewind compensates it if it succeeds, and lists it if its outcome stays unknown.
    Unsettled,
    /// A rewind takes back this delivered callback, and its value is lost.
    Withdrawn,
    /// It has succeeded, but its caller had stopped waiting. Nothing has undone it.
    Unreceived,
    /// A stopped role has asked for it outside its cleanup, so it has not run.
    Refused,
    /// A role's cleanup has raised an error.
    Failed,
    /// It may have taken effect. An equal call retries it under its idempotency key, and otherwise it stays listed.
    Retried,
    /// It does not run again, and gets the result that the operator has supplied.
    Supplied,
    /// The operator has undone it, so it runs again under a new key.
    Undone,
    /// It is an output that clients may have read. Only the preview of a rewind has this fate.
    Emitted,
    /// In a repair, an equal call keeps it, and otherwise it is compensated.
    Reversible,
    /// In a repair, an equal call keeps it, and otherwise the session pauses.
    Irreversible,
    /// It is a signal or a callback past the line of a repair or a rewind, and its value counts again.
    Answered,
    /// Likewise, but the operator has yet to choose between that and asking again.
    Undecided,
    /// The trial of a repair has found that an equal call keeps it.
    Unchanged,
    /// It has failed with an error that shows neither a refusal nor a lost reply. From feature level 13 on.
    Unclear,
}

impl Fate {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Fate::Compensated => "compensated",
            Fate::Kept => "kept",
            Fate::Repeated => "repeated",
            Fate::Uncompensated => "uncompensated",
            Fate::Changed => "changed",
            Fate::Unsettled => "unsettled",
            Fate::Withdrawn => "withdrawn",
            Fate::Unreceived => "unreceived",
            Fate::Refused => "refused",
            Fate::Failed => "failed",
            Fate::Retried => "retried",
            Fate::Supplied => "supplied",
            Fate::Undone => "undone",
            Fate::Emitted => "emitted",
            Fate::Reversible => "reversible",
            Fate::Irreversible => "irreversible",
            Fate::Answered => "answered",
            Fate::Undecided => "undecided",
            Fate::Unchanged => "unchanged",
            Fate::Unclear => "unclear",
        }
    }
}
