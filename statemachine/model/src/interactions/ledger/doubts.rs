//! Tracks the steps that are *in doubt*: they have not reported a success, but may have acted all the same, for example before a timeout.
//!
//! It applies from feature level 8 on.
//!
//! A later success, a lookup's answer or a terminal error ends the doubt. Otherwise, such a step
//!
//! * passes its key and its doubt on to an equal call of its role, also across a checkpoint;
//! * is settled and compensated if its session fails or is cancelled, after the roles' cleanup and before the other
//!   compensations;
//! * is settled and compensated if a rollback passes it, unless it precedes a kept effect. Without a compensation it is
//!   irreversible;
//! * is listed when the session ends, unless it was compensated or is read-only;
//! * is compensated at once, and gets a new key, if its code succeeds after all. It stays in doubt if a rollback has
//!   just kept an effect that follows its failure.

use rekindle_protocol::image::RoleId;

use super::{Doubt, DoubtNote, Guard, LeftoverId, Precedence, Standing, Transition};
use crate::interactions::effects::{Call, Displaced, Effects, Fate};
use crate::journal::Verdict;
use crate::limits;
use crate::rollback::{AffectedStep, Rollbacks};

impl DoubtNote {
    pub fn bytes(&self) -> usize {
        match self {
            DoubtNote::Call { key, .. } => key.len(),
            DoubtNote::Leftover { id, .. } | DoubtNote::Offer { id, .. } => id.len(),
            DoubtNote::Detach { key, id, call } => key.len() + id.len() + call.bytes(),
        }
    }
}

impl Call {
    /// The number of its last attempt, if it is in doubt.
    pub fn doubted_attempt(&self) -> Option<u32> {
        match self.doubt? {
            Doubt::Raised(number) | Doubt::Unknown(number) => Some(number),
            Doubt::Detached | Doubt::Failed(_) => None,
        }
    }

    /// The number of its last attempt, if it has not succeeded and may run again under its key.
    pub fn failed_attempt(&self) -> Option<u32> {
        if let Some(Doubt::Failed(number)) = self.doubt { Some(number) } else { self.doubted_attempt() }
    }

    pub(crate) fn uses_grades(&self) -> bool {
        matches!(self.doubt, Some(Doubt::Failed(_))) || self.offer.is_some_and(|offer| offer.guard == Guard::Crash)
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self.doubt, Some(Doubt::Unknown(_)))
    }

    /// Whether a worker can establish its outcome without the role, and then compensate it.
    pub fn can_be_settled(&self) -> bool {
        self.has_compensation() && self.intent().is_some()
    }

    /// Whether it is an effect whose attempts record no start, so that this call is the only sign that it runs.
    pub fn stands_for_start(&self) -> bool {
        let is_plain = self.is_idempotent() && !self.has_compensation();
        is_plain && self.is_effect() && self.signature.is_some() && self.moment.is_none()
    }

    pub fn as_uncompensated(&self, role: RoleId, key: &str) -> AffectedStep {
        let (name, arguments) = (self.name.clone(), self.shown.clone());
        AffectedStep { role, key: key.to_owned(), name, fate: Fate::Uncompensated, arguments, count: 0 }
    }
}

impl Displaced {
    /// Whether its ended attempts may have acted, although none has succeeded.
    pub fn is_in_doubt(&self) -> bool {
        self.call.doubted_attempt().is_some() && self.success().is_none()
    }

    /// Whether its last attempt has ended with an error that its role could handle.
    pub fn has_failed(&self) -> bool {
        self.open.is_none() && self.outcomes.last().is_some_and(|it| it.verdict == Verdict::Error)
    }
}

impl Effects {
    /// The role's steps in doubt that no cut has displaced, by key.
    pub fn doubted(&self) -> impl Iterator<Item = (&String, &Call)> {
        self.passed_doubts.iter().chain(self.calls()).filter(|(_, call)| call.doubted_attempt().is_some())
    }

    /// The role's steps in doubt that a cut has displaced and that were given up, with their keys.
    pub fn listed_doubts(&self) -> impl Iterator<Item = (&String, &Call)> {
        self.listed_doubts.iter().map(|(key, call)| (key, call))
    }

    /// Remembers a reported leftover that a late success would make reversible.
    pub(super) fn keep_listed_doubt(&mut self, leftover: &Displaced) {
        let Displaced { call, key, .. } = leftover;
        if leftover.is_in_doubt() && call.is_unknown() && call.has_compensation() && !call.is_reported {
            if self.listed_doubts.len() >= limits::PASSED_DOUBTS {
                self.listed_doubts.remove(0);
            }
            let mut call = call.clone();
            call.close_settlement();
            self.listed_doubts.push((key.clone(), call));
        }
    }

    /// A fork leaves the effects in doubt to its original.
    pub(super) fn disown_doubts(&mut self) {
        self.passed_doubts.clear();
        self.listed_doubts.clear();
        self.retries.clear();
        self.supplied.clear();
        self.untaken.clear();
        self.unclear = None;
        for call in self.calls.values_mut() {
            call.doubt = call.doubt.and(Some(Doubt::Detached));
            call.is_unreceived = false;
        }
    }
}

impl Rollbacks {
    pub(super) fn note_doubt(&mut self, role: RoleId, note: &DoubtNote) {
        let effects = self.of(role);
        match note {
            DoubtNote::Call { key, doubt } => {
                effects.passed_doubts.remove(key);
                if let Some(call) = effects.calls.get_mut(key) {
                    (call.doubt, call.offer) = (*doubt, doubt.and(call.offer));
                }
            }
            DoubtNote::Leftover { id, doubt } => {
                effects.displaced.get_mut(id).into_iter().for_each(|leftover| leftover.call.doubt = *doubt);
            }
            DoubtNote::Offer { id, offer } => {
                effects.displaced.get_mut(id).into_iter().for_each(|leftover| leftover.call.offer = *offer);
            }
            DoubtNote::Detach { key, id, call } => {
                effects.passed_doubts.retain(|its, own| its != key || own.execution != call.execution);
                if let Some(own) = effects.calls.get_mut(key).filter(|own| own.execution == call.execution) {
                    (own.doubt, own.offer) = (Some(Doubt::Detached), None);
                    own.execution.push('+');
                }
                let mut leftover = Displaced {
                    call: Call { place: Precedence { rank: None, after: None, ..call.place }, ..(**call).clone() },
                    key: key.clone(),
                    is_discarded: true,
                    ..Displaced::default()
                };
                leftover.standing.apply(Transition::Detach);
                effects.displaced.insert(id.clone(), leftover);
                if !effects.drop_retry(key, id, &call.execution) {
                    self.unlist_doubt(role, id);
                }
            }
        }
    }

    /// Removes the report of a step that has returned to the ledger.
    fn unlist_doubt(&mut self, role: RoleId, id: &str) {
        let listed = self.of(role).listed_doubts.extract_if(.., |(key, call)| call.id(key) == id).next();
        let report = listed.map(|(key, call)| call.as_uncompensated(role, &key));
        if let Some(at) = self.reports.iter().position(|it| Some(it) == report.as_ref()) {
            self.reports.remove(at);
        }
    }

    /// The steps in doubt that are listed although a stop or an equal call may still settle them, because their session may never end.
    pub fn listed_passed_doubts(&self) -> impl Iterator<Item = AffectedStep> {
        self.effects.pairs().flat_map(move |(role, effects)| {
            let listed = effects.passed_doubts.iter().filter(move |(_, call)| self.lists_passed_doubt(*role, call));
            listed.map(|(key, call)| call.as_uncompensated(*role, key))
        })
    }

    fn lists_passed_doubt(&self, role: RoleId, call: &Call) -> bool {
        call.is_unknown() && (!call.has_compensation() || self.edition_rules(role).lists_passed_doubts)
    }

    /// Keeps the steps in doubt among the calls that a checkpoint deletes. One that can be neither compensated nor continued is reported at once.
    pub(super) fn pass_doubts(&mut self, role: RoleId, passed: Vec<(String, Box<Call>)>) {
        let (doubted, others): (Vec<_>, Vec<_>) = passed.into_iter().partition(|(_, call)| call.is_unknown());
        // The key of a step that has failed to connect lasts until the next checkpoint that passes a call, and takes no doubt's place.
        if !(doubted.is_empty() && others.is_empty()) {
            self.of(role).passed_doubts.retain(|_, call| !call.keeps_unsent_key());
        }
        for (key, call) in doubted.into_iter().filter(|(_, call)| !call.is_reported) {
            let is_listed = self.lists_passed_doubt(role, &call);
            let is_wanted = call.has_compensation() || call.offer.is_some();
            if is_wanted {
                self.limit_passed_doubts(role);
            }
            let kept = &mut self.of(role).passed_doubts;
            if is_wanted && kept.len() < limits::PASSED_DOUBTS {
                kept.insert(key, *call);
                self.discrepancies += u64::from(is_listed);
            } else {
                self.list(call.as_uncompensated(role, &key));
            }
        }
        let kept = &mut self.of(role).passed_doubts;
        let room = limits::PASSED_DOUBTS.saturating_sub(kept.len());
        let unsent = others.into_iter().filter(|(_, call)| call.keeps_unsent_key());
        kept.extend(unsent.take(room).map(|(key, call)| (key, *call)));
    }

    /// Frees a place if all are taken. The oldest step without a compensation then only keeps its report.
    fn limit_passed_doubts(&mut self, role: RoleId) {
        let kept = &mut self.of(role).passed_doubts;
        let irreversible = kept.iter().filter(|(_, call)| !call.has_compensation());
        let oldest = irreversible.min_by_key(|(_, call)| call.position).filter(|_| kept.len() >= limits::PASSED_DOUBTS);
        if let Some(report) = oldest.map(|(key, call)| call.as_uncompensated(role, key)) {
            kept.remove(&report.key);
            self.reports.extend((self.reports.len() < limits::DISPLACED_CALLS).then_some(report));
        }
    }

    /// Ends the attempts to settle a leftover. Returns it if nothing may claim it.
    pub fn give_up(&mut self, id: &LeftoverId) -> Option<LeftoverId> {
        let leftover = self.leftover_mut(id)?;
        leftover.call.close_settlement();
        if leftover.standing != Standing::Undoing || !leftover.is_in_doubt() {
            return None;
        }
        let is_void = leftover.is_discarded;
        self.orphan(id);
        is_void.then(|| id.clone())
    }
}
