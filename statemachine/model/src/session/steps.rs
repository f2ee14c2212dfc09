//! Summaries of steps, which count the failed attempts whose outcomes a restart or a resume has deleted from the journal.
//!
//! Such an attempt runs again under its old key and number, so the journal alone would report too few.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;
use crate::journal::{Attempt, Event, StepOutcome, Verdict};
use crate::limits;

/// The maximum number of errors in a step's summary.
pub(crate) const MAX_ERRORS: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reruns(Vec<Rerun>);

impl Reruns {
    /// Counts the outcomes with these `order`s, which are about to be deleted.
    pub fn note(&mut self, role: RoleId, events: &[Event], steps: &[u64]) {
        for event in events.iter().filter(|event| event.is_outcome_of(steps)) {
            let Event::Step(outcome) = event else { continue };
            let earlier = self.0.iter().position(|it| it.role == role && it.attempt == outcome.attempt);
            let count = earlier.map_or(0, |at| self.0.remove(at).count).saturating_add(1);
            if self.0.len() >= limits::SUMMARY_ENTRIES {
                self.0.remove(0);
            }
            self.0.push(Rerun { role, attempt: outcome.attempt.clone(), count, error: outcome.error.clone() });
        }
    }

    /// The attempt's number if the deleted runs of its step count too.
    pub fn true_number(&self, role: RoleId, attempt: &Attempt) -> u32 {
        let is_earlier = |it: &&Rerun| {
            it.role == role && it.attempt.number <= attempt.number && step_key(&it.attempt) == step_key(attempt)
        };
        self.0.iter().filter(is_earlier).fold(attempt.number, |sum, it| sum.saturating_add(it.count))
    }

    #[must_use]
    pub fn of_role(&self, role: RoleId) -> Self {
        Reruns(self.0.iter().filter(|it| it.role == role).cloned().collect())
    }

    /// Whether an outcome of the step with this key was deleted.
    pub fn has_step(&self, key: &str) -> bool {
        self.0.iter().any(|it| it.attempt.step() == key)
    }

    /// Whether the attempt that was deleted last has no new outcome among these events.
    pub fn is_pending(&self, events: &[Event]) -> bool {
        self.0.last().is_some_and(|last| events.iter().filter_map(Event::outcome).all(|it| it.attempt != last.attempt))
    }

    /// Adds an attempt to the summary of its step, after the deleted runs of that attempt.
    pub fn fold(&self, steps: &mut Vec<StepSummary>, role: RoleId, attempt: &Attempt, outcome: Option<&StepOutcome>) {
        let number = self.true_number(role, attempt);
        let own = self.0.iter().filter(|it| it.role == role && it.attempt == *attempt);
        let errors = own.flat_map(|it| (0..it.count).take(MAX_ERRORS).map(|_| it.error.clone()));
        fold(steps, role, (&attempt.name, number), errors, outcome);
    }

    /// Drops the counts of the attempts that a checkpoint has folded into the step summaries.
    pub fn prune(&mut self, role: RoleId, folded: &[Attempt]) {
        self.0.retain(|it| it.role != role || !folded.contains(&it.attempt));
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rerun {
    role: RoleId,
    attempt: Attempt,
    count: u32,
    /// The error of the last deleted outcome.
    error: String,
}

/// A step with all its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepSummary {
    pub role: RoleId,
    pub name: String,
    pub attempts: u32,
    /// The verdict of the last attempt; `None` while it runs.
    pub verdict: Option<Verdict>,
    pub errors: Vec<String>,
    pub time: EntryTime,
    /// The last attempt failed, and another follows.
    #[serde(skip)]
    pub retrying: bool,
}

/// The part of an attempt's key that all attempts of its step share.
fn step_key(attempt: &Attempt) -> &str {
    attempt.key.strip_suffix(&format!("/{}", attempt.number)).unwrap_or(&attempt.key)
}

/// Adds an attempt to the summary of its step, after the `deleted` errors of its earlier runs.
pub fn fold(
    steps: &mut Vec<StepSummary>,
    role: RoleId,
    (name, attempts): (&str, u32),
    deleted: impl Iterator<Item = String>,
    outcome: Option<&StepOutcome>,
) {
    let is_earlier_attempt = |step: &StepSummary| {
        step.role == role && step.name == name && step.attempts < attempts && step.verdict != Some(Verdict::Ok)
    };
    let earlier = steps.iter().rposition(is_earlier_attempt).map(|at| steps.remove(at));
    let mut errors = earlier.map_or_default(|step| step.errors);
    errors.extend(deleted);
    errors.extend(outcome.filter(|outcome| outcome.verdict != Verdict::Ok).map(|outcome| outcome.error.clone()));
    errors.drain(..errors.len().saturating_sub(MAX_ERRORS));
    if steps.len() >= limits::SUMMARY_ENTRIES {
        steps.remove(0);
    }
    let (verdict, time) = (outcome.map(|outcome| outcome.verdict), outcome.map(|outcome| outcome.time));
    let name = name.to_owned();
    steps.push(StepSummary { role, name, attempts, verdict, errors, time: time.unwrap_or_default(), retrying: false });
}
