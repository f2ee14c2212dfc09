//! Counts the failed attempts whose outcomes a restart or a resume has deleted from the journal.
//!
//! Such an attempt runs again under its old key and number, so the journal alone would report too few.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::journal::{Attempt, Event, Journal, StepOutcome};
use super::limits;
use super::summary::{MAX_ERRORS, StepSummary, fold};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reruns(Vec<Rerun>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rerun {
    role: RoleId,
    attempt: Attempt,
    count: u32,
    /// The error of the last deleted outcome.
    error: String,
}

/// The part of an attempt's key that all attempts of its step share.
fn step_key(attempt: &Attempt) -> &str {
    attempt.key.strip_suffix(&format!("/{}", attempt.number)).unwrap_or(&attempt.key)
}

impl Reruns {
    /// Counts the outcomes with these `order`s, which are about to be deleted.
    pub(super) fn note(&mut self, role: RoleId, journal: &Journal, steps: &[u64]) {
        for event in journal.events.iter().filter(|event| event.is_outcome_of(steps)) {
            let Event::Step(outcome) = event else { continue };
            let earlier = self.0.iter().position(|it| it.role == role && it.attempt == outcome.attempt);
            let count = earlier.map_or(0, |at| self.0.remove(at).count).saturating_add(1);
            if self.0.len() >= limits::SUMMARY_ENTRIES {
                self.0.remove(0);
            }
            self.0.push(Rerun { role, attempt: outcome.attempt.clone(), count, error: outcome.error.clone() });
        }
    }

    /// Adds an attempt to the summary of its step, after the deleted runs of that attempt.
    pub(super) fn fold(
        &self,
        steps: &mut Vec<StepSummary>,
        role: RoleId,
        attempt: &Attempt,
        outcome: Option<&StepOutcome>,
    ) {
        let is_earlier = |it: &&Rerun| {
            it.role == role && it.attempt.number <= attempt.number && step_key(&it.attempt) == step_key(attempt)
        };
        let number = self.0.iter().filter(is_earlier).fold(attempt.number, |sum, it| sum.saturating_add(it.count));
        let own = self.0.iter().filter(|it| it.role == role && it.attempt == *attempt);
        let errors = own.flat_map(|it| (0..it.count).take(MAX_ERRORS).map(|_| it.error.clone()));
        fold(steps, role, (&attempt.name, number), errors, outcome);
    }

    /// Drops the counts of the attempts that a checkpoint has folded into the step summaries.
    pub(super) fn prune(&mut self, role: RoleId, folded: &[Attempt]) {
        self.0.retain(|it| it.role != role || !folded.contains(&it.attempt));
    }
}
