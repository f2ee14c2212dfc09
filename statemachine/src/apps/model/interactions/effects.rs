//! A role's side effects that a rollback has to account for: its steps and child sessions.
//!
//! A rollback *displaces* the calls past the line. A displaced step with a compensation is compensated. Any other keeps its outcome for the
//! role's next request with the same key and arguments. The agent and the state machine apply the same changes to this record, so they
//! agree on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::apps::model::{Attempt, Cut, Event, Origin, Payload, StepOutcome, Verdict, limits};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Effects {
    /// Names the role's last rollback. It is part of the idempotency keys of new steps.
    pub execution: String,
    /// Added to the numbers of an external role's questions, so that none is used twice.
    pub withdrawn_questions: u64,
    /// The calls since the role's checkpoint, by the key of the step or child.
    pub calls: BTreeMap<String, Call>,
    pub displaced: BTreeMap<String, Displaced>,
}

impl Effects {
    /// Displaces the calls past a cut. `removed` are the role's events past it, and `open` its attempts without an outcome. See
    /// [`Rollbacks`](crate::apps::model::rollback::Rollbacks) for the two `order`s. Returns the key, name and fate of each step.
    pub(crate) fn cut(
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
        for (key, call) in others.filter(|(_, call)| call.is_child || !origin.is_manual()) {
            self.displaced.entry(key).or_insert(Displaced { call, ..Displaced::default() });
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
        let unrecorded =
            || Call { name: attempt.name.clone(), execution: self.execution.clone(), is_idempotent, ..Call::default() };
        let fresh = || Displaced { call: call.unwrap_or_else(unrecorded), ..Displaced::default() };
        self.displaced.entry(key.to_owned()).or_insert_with(fresh)
    }

    /// Drops the steps that a stopping session has already compensated.
    fn forget_compensated(&mut self) {
        let succeeded = |it: &Displaced| it.outcomes.last().filter(|it| it.verdict == Verdict::Ok).map(|it| it.order);
        let undone: BTreeSet<u64> =
            self.displaced.values().filter_map(|it| succeeded(it).and(it.call.compensates)).collect();
        self.displaced.retain(|_, it| succeeded(it).is_none_or(|order| !undone.contains(&order)));
    }

    fn decide(&mut self, key: String, origin: Origin, inherited: u64) -> Option<(String, String, Fate)> {
        let step = self.displaced.get_mut(&key)?;
        step.is_discarded = origin.is_manual();
        let is_foreign = origin == Origin::Fork || step.outcomes.last().is_some_and(|it| it.order <= inherited);
        // The operator who requested the rewind has seen which steps it cannot compensate.
        let is_accepted = origin.is_manual() && step.to_compensate().is_some_and(|it| !it.value.describes_undo());
        if step.call.has_compensation && (is_foreign || is_accepted) {
            (step.consent, step.is_discarded) = (Consent::Given, true);
        }
        if step.call.is_idempotent {
            step.outcomes.retain(|outcome| outcome.verdict == Verdict::Ok);
        }
        let (name, fate) = (step.call.name.clone(), step.fate());
        if step.is_discarded && step.open.is_none() && step.to_compensate().is_none() {
            self.displaced.remove(&key);
        }
        Some((key, name, fate))
    }

    /// Records the outcome of a step that was running at the rollback.
    pub(crate) fn complete(&mut self, outcome: &StepOutcome) {
        if let Some(step) = self.displaced.get_mut(outcome.attempt.step()) {
            step.open = None;
            if outcome.verdict == Verdict::Ok || !step.call.is_idempotent {
                step.outcomes.push(outcome.clone());
            }
        }
    }

    /// Records a call. A displaced call with the same key is reused if it has the same `execution`, and replaced otherwise.
    pub(crate) fn note(&mut self, key: &str, call: &Call, attempt: &str) {
        if let Some(earlier) = self.displaced.get_mut(key) {
            earlier.outcomes.retain(|outcome| outcome.attempt.key != attempt);
            earlier.open.take_if(|open| open == attempt);
            if earlier.call.execution != call.execution || (earlier.outcomes.is_empty() && earlier.open.is_none()) {
                self.displaced.remove(key);
            }
        }
        self.calls.insert(key.to_owned(), call.clone());
    }

    /// Deletes the calls before a checkpoint, since no rollback goes back further.
    pub fn forget_before(&mut self, position: u64) {
        self.calls.retain(|_, call| call.position >= position);
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Payload> {
        self.displaced.values_mut().flat_map(|step| &mut step.outcomes).map(|outcome| &mut outcome.value)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Payload> {
        self.displaced.values().flat_map(|step| &step.outcomes).map(|outcome| &outcome.value)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Call {
    /// The step's name, or the child's id.
    pub name: String,
    /// A digest of the arguments. Absent if the worker sent none.
    pub arguments: Option<u64>,
    /// The arguments for display.
    pub shown: String,
    /// The role's position when it made the call.
    pub position: u64,
    pub execution: String,
    pub is_child: bool,
    pub is_idempotent: bool,
    pub has_compensation: bool,
    /// If it is a compensation, the `order` of the outcome that it undoes.
    pub compensates: Option<u64>,
}

impl Call {
    pub fn bytes(&self) -> usize {
        size_of::<u64>() * 16 + self.name.len() + self.shown.len()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Displaced {
    pub call: Call,
    /// The outcomes of its attempts past the line.
    pub outcomes: Vec<StepOutcome>,
    /// The key of an attempt that began and has no outcome.
    pub open: Option<String>,
    /// An operator has asked for it to run again.
    pub is_discarded: bool,
    pub consent: Consent,
}

impl Displaced {
    /// The outcome that has to be compensated.
    pub fn to_compensate(&self) -> Option<&StepOutcome> {
        let is_due = self.call.has_compensation && self.consent != Consent::Given;
        self.outcomes.last().filter(|outcome| is_due && outcome.verdict == Verdict::Ok)
    }

    /// Whether the step may have had an external effect that running it again would repeat.
    pub fn has_effect(&self) -> bool {
        let may_have_run = self.open.is_some() || self.outcomes.last().is_some_and(|it| it.verdict != Verdict::Error);
        may_have_run && (!self.call.is_idempotent || self.call.has_compensation)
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
    /// It runs again, which is harmless: it is idempotent or has failed.
    Repeated,
    /// Its effect stays, and it may run again.
    Uncompensated,
}

impl Fate {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Fate::Compensated => "compensated",
            Fate::Kept => "kept",
            Fate::Repeated => "repeated",
            Fate::Uncompensated => "uncompensated",
        }
    }
}
