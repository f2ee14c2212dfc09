//! Passes the idempotency key of a step whose outcome is unknown (*in doubt*) on to an equal call, with which its role retries it.
//!
//! The later call takes the step's [id](Call::id) and its doubt, so that one effect has one record. It applies from feature level 12 on.
//!
//! A step offers its key once it has no attempt left. A step with a lookup is looked up first. A step that is not
//! idempotent, has no lookup and has not read its key makes no offer, and stays listed. If an interruption hides whether it
//! reads the key, it passes the key on and stays listed; after a crash, an operator has to agree first. If a call may or may not be
//! equal, and the step reads its key or has a lookup, the session pauses.
//!
//! An idempotent step that has failed to connect offers its key too, although it is not in doubt: its library may have lost the reply
//! to an earlier request, and no provider has stored a failure under that key.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;

use super::{Doubt, Guard, KeyOffer, OfferState};
use crate::interactions::effects::{Call, Effects};
use crate::rollback::Rollbacks;

/// Ends the execution of a step that has passed its key on. A compensation only adds `+`, so the two never meet.
const TAKEN_SUFFIX: &str = "+.";

impl Call {
    /// Whether a later call has taken its idempotency key, and stands for whatever it has done.
    pub fn has_passed_key_on(&self) -> bool {
        self.offer.is_some_and(|offer| offer.state == OfferState::Taken)
    }

    /// Whether it is in doubt, and has to be looked up before it runs.
    pub fn awaits_lookup(&self) -> bool {
        self.is_unknown() && self.offer.is_some_and(|offer| offer.guard == Guard::Lookup)
    }

    /// Whether it offers its key only because it has failed to connect.
    pub fn keeps_unsent_key(&self) -> bool {
        matches!(self.doubt, Some(Doubt::Failed(_))) && self.offer.is_some()
    }

    fn pass_key_on(&mut self) {
        self.offer = self.offer.map(|offer| KeyOffer { state: OfferState::Taken, ..offer });
        (self.doubt, self.origin) = (Some(Doubt::Detached), None);
        self.execution.push_str(TAKEN_SUFFIX);
        self.close_settlement();
    }
}

impl Effects {
    /// The step with this key, if an equal call would continue it. One that a checkpoint has passed makes no further attempt.
    pub fn offered(&self, key: &str) -> Option<(&Call, KeyOffer)> {
        let is_open = |offer: KeyOffer| matches!(offer.state, OfferState::Open | OfferState::Disputed);
        let current = || self.call(key).filter(|call| call.offer.is_some_and(is_open));
        let call =
            self.passed_doubts.get(key).or_else(current).filter(|it| it.is_unknown() || it.keeps_unsent_key())?;
        Some((call, call.offer?))
    }

    /// The steps that have an offer and that no cut has displaced, by key.
    pub fn offering(&self) -> impl Iterator<Item = (&String, &Call)> {
        let calls = self.passed_doubts.iter().chain(self.calls());
        calls.filter(|(_, call)| call.offer.is_some() && call.failed_attempt().is_some())
    }

    pub(super) fn note_offer(&mut self, key: &str, offer: Option<KeyOffer>) {
        if let Some(call) = self.calls.get_mut(key).map(Box::as_mut).or(self.passed_doubts.get_mut(key)) {
            call.offer = offer;
        }
    }

    pub(crate) fn withdraw_disputed_offers(&mut self) {
        for call in self.calls.values_mut().map(Box::as_mut).chain(self.passed_doubts.values_mut()) {
            let disputed = call.offer.take_if(|offer| offer.state == OfferState::Disputed);
            // That call was certainly equal, so the key is its best protection.
            if let Some(offer) = disputed.filter(|offer| offer.guard == Guard::Crash) {
                call.offer = Some(KeyOffer { state: OfferState::Open, guard: Guard::Unknown, ..offer });
            }
        }
    }

    /// Corrects the calls from an older copy, which do not show that a later one has taken their keys.
    pub(super) fn repeat_taken_offers(&mut self) {
        let mut latest: BTreeMap<String, u64> = BTreeMap::new();
        for (key, call) in self.calls().filter(|(_, call)| call.origin.is_some()) {
            let position = latest.entry(call.id(key)).or_default();
            *position = call.position.max(*position);
        }
        for (key, call) in &mut self.calls {
            if call.offer.is_some() && latest.get(&call.id(key)).is_some_and(|position| call.position < *position) {
                call.pass_key_on();
            }
        }
    }
}

impl Rollbacks {
    /// Notes the call that the role is making under this key, which may continue a step in doubt.
    pub(crate) fn take_offer(&mut self, role: RoleId, key: &str, call: &Call) {
        let Some(offer) = call.offer.filter(|offer| offer.state == OfferState::Held) else { return };
        let (id, effects) = (call.id(key), self.of(role));
        let is_earlier = |its: &str, other: &Call| its != key && other.offer.is_some() && other.id(its) == id;
        let passed = effects.passed_doubts.extract_if(.., |its, other| is_earlier(its, other)).next();
        let mut report = passed.map(|(its, earlier)| earlier.as_uncompensated(role, &its));
        if let Some((its, earlier)) = effects.calls.iter_mut().find(|(its, other)| is_earlier(its, other)) {
            report = Some(earlier.as_uncompensated(role, its));
            earlier.pass_key_on();
        }
        if let Some(report) = report.filter(|_| offer.guard == Guard::Unknown) {
            self.list(report);
        }
    }

    /// Whether it needs `Feature::KeptKeys`.
    pub(crate) fn uses_kept_keys(&self) -> bool {
        self.all_calls().any(|call| call.offer.is_some())
    }
}
