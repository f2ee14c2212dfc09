//! Tracks the reversible steps whose results no code has taken, such as the other bookings of a failed `gather`. A session with such a
//! step pauses before it completes, and an operator keeps the step or has it compensated.
//!
//! It applies from feature level 12 on.
//!
//! The ledger copies the outcome, so that a checkpoint does not delete it. Only an SDK's report counts: a success that
//! the journal merely shows beside an abandoned call may have been used, and is only listed.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;

use super::{Precedence, Transition, Untaken, UntakenNote, UntakenState};
use crate::interactions::effects::{Call, Consent, Displaced, Effects};
use crate::journal::StepOutcome;
use crate::rollback::Rollbacks;

impl Untaken {
    pub fn is_decided(&self) -> bool {
        matches!(self.state, UntakenState::Kept | UntakenState::Undone)
    }

    /// Whether a worker can compensate it without its role.
    pub fn can_be_undone(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| outcome.value.describes_undo())
    }
}

impl Effects {
    /// Stores an outcome that an untaken step lacks. Returns whether it was one.
    pub(crate) fn complete_untaken(&mut self, outcome: &StepOutcome) -> bool {
        let step = self.untaken.get_mut(outcome.attempt.step());
        let Some(step) = step.filter(|step| step.order == outcome.order && !step.is_decided()) else { return false };
        step.outcome = Some(outcome.clone());
        true
    }

    pub(crate) fn give_up_shown_steps(&mut self) {
        for step in self.untaken.values_mut().filter(|step| step.state == UntakenState::Shown) {
            step.state = UntakenState::Unwanted;
        }
    }

    /// Leaves the steps `past` a cut to the rules for leftovers, unless they are compensated already. The others need a new decision.
    pub(super) fn cut_untaken(&mut self, past: &mut BTreeMap<String, Displaced>) {
        self.untaken.retain(|key, step| {
            let is_past = past.contains_key(key);
            match step.state {
                UntakenState::Undone => _ = past.remove(key),
                UntakenState::Shown | UntakenState::Unwanted => step.state = UntakenState::Open,
                UntakenState::Open | UntakenState::Kept => {}
            }
            !is_past
        });
    }
}

impl Rollbacks {
    /// Each with its role and its key.
    pub fn untaken(&self) -> impl Iterator<Item = (RoleId, &String, &Untaken)> {
        self.effects.pairs().flat_map(|(role, effects)| effects.untaken.iter().map(|(key, step)| (*role, key, step)))
    }

    /// Whether the step whose outcome has this `order` was compensated without its role.
    pub fn has_undone_untaken(&self, order: u64) -> bool {
        self.untaken().any(|(.., step)| step.order == order && step.state == UntakenState::Undone)
    }

    pub(super) fn note_untaken(&mut self, role: RoleId, key: &str, note: UntakenNote) {
        let effects = self.of(role);
        match (note, effects.untaken.get_mut(key)) {
            (UntakenNote::Found(order), None) => {
                if let Some(call) = effects.call(key).cloned() {
                    let step = Untaken { call, order, outcome: None, state: UntakenState::Open };
                    effects.untaken.insert(key.to_owned(), step);
                }
            }
            (UntakenNote::Show, Some(step)) => step.state = UntakenState::Shown,
            (UntakenNote::Undo, Some(step)) if step.can_be_undone() => {
                step.state = UntakenState::Undone;
                let place = Precedence { rank: None, after: None, ..step.call.place.clone() };
                let mut leftover = Displaced {
                    call: Call { place, ..step.call.clone() },
                    outcomes: step.outcome.take().into_iter().collect(),
                    key: key.to_owned(),
                    is_discarded: true,
                    consent: Consent::Given,
                    ..Displaced::default()
                };
                leftover.standing.apply(Transition::Undo);
                effects.displaced.insert(leftover.call.id(key), leftover);
                self.note_receipt(role, key, false);
            }
            (UntakenNote::Undo, Some(step)) => (step.state, step.outcome) = (UntakenState::Kept, None),
            (UntakenNote::Found(_), Some(_)) | (UntakenNote::Show | UntakenNote::Undo, None) => {}
        }
    }

    /// An operator wants the steps that a pause shows, and that they have not kept, to be compensated.
    pub fn give_up_untaken(&mut self) {
        self.effects.values_mut().for_each(|effects| effects.give_up_shown_steps());
    }

    /// An operator wants the step's effect to stay.
    pub fn keep_untaken(&mut self, role: RoleId, key: &str) {
        if let Some(step) = self.of(role).untaken.get_mut(key) {
            (step.state, step.outcome) = (UntakenState::Kept, None);
            self.note_receipt(role, key, false);
        }
    }
}
