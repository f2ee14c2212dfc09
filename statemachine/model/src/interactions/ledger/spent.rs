//! Lists for an operator the calls that may repeat a compensated step with the same UUID. A provider that deduplicates by that UUID would
//! answer with the effect that was undone, such as a cancelled booking.
//!
//! Two kinds of reversible step may depend on a UUID that stays the same: one whose UUIDs from past the line are all
//! shared with an uncompensated effect; and one that has only UUIDs from before the line, is idempotent or has a
//! lookup, and does not read its idempotency key. A failure keeps either for an equal call. A rewind, an accepted
//! discrepancy or a late success compensates it, and the session lists the repeated call as `compensated`: check that
//! this call has taken effect. A fork lists an equal call of the second kind as `repeated`, because it may share the
//! original's effect. Under `on_orphan="pause"`, the session pauses before it repeats a call of the first kind, unless
//! an operator has caused the compensation.
//!
//! Rekindle assumes that a step which reads `rekindle.idempotency_key()` relies on it, and does not track other keys,
//! such as an order number from the input.

use rekindle_protocol::image::RoleId;

use super::draws::{Holdings, SpentCall};
use super::{Standing, round_of};
use crate::interactions::effects::{Call, Consent, Displaced, Fate};
use crate::rollback::{AffectedStep, Rollbacks};

/// Beyond this, a role's oldest one is dropped.
const MAX_SPENT_CALLS: usize = 4096;

impl SpentCall {
    fn of(call: &Call) -> Self {
        SpentCall {
            name: call.name.clone(),
            digest: digest(call),
            place: None,
            round: None,
            is_forked: false,
            needs_consent: false,
        }
    }

    fn fate(&self) -> Fate {
        if self.is_forked { Fate::Repeated } else { Fate::Compensated }
    }

    pub(super) fn counts_in(&self, round: u64) -> bool {
        self.round.is_none_or(|last| last >= round)
    }

    fn is_reused_by(&self, key: &str, call: &Call) -> bool {
        let is_in_its_place = call.is_unkeyed && self.place.as_deref() == Some(key);
        self.name == call.name && self.counts_in(round_of(key)) && (is_in_its_place || self.digest == digest(call))
    }
}

/// Combines the digests of a call's values.
fn digest(call: &Call) -> u64 {
    let signed = call.signature.iter().flat_map(|it| &it.arguments).map(|argument| argument.1);
    signed
        .chain(call.request)
        .fold(call.arguments.unwrap_or(0), |digest, value| digest.rotate_left(7).wrapping_add(value))
}

impl Rollbacks {
    fn spend(&mut self, role: RoleId, call: SpentCall) {
        let spent = &mut self.draws_mut(role).spent;
        if spent.len() >= MAX_SPENT_CALLS {
            spent.remove(0);
        }
        spent.push(call);
    }

    /// Notes the steps that are compensated although their roles draw the same UUIDs again.
    pub(super) fn note_spent_calls(&mut self, held: &Holdings) {
        for id in self.select(|_, it| it.standing == Standing::Undoing && it.repeats_draws(held)) {
            let Some(Displaced { call, round, holdings, consent, is_discarded, .. }) = self.leftover_mut(&id) else {
                continue;
            };
            holdings.clear();
            let needs_consent = !*is_discarded && *consent != Consent::Given;
            let spent = SpentCall { round: Some(*round), needs_consent, ..SpentCall::of(call) };
            self.spend(id.0, spent);
        }
    }

    pub(super) fn note_unkeyed(&mut self, role: RoleId, key: &str, is_leftover: bool) {
        let effects = self.of(role);
        if is_leftover {
            effects.displaced.get_mut(key).into_iter().for_each(|leftover| leftover.call.is_unkeyed = true);
        } else if let Some(call) = effects.calls.get_mut(key) {
            call.is_unkeyed = true;
            let call = call.clone();
            self.report_spent_call(role, key, &call);
        }
    }

    /// Notes the compensation of a leftover.
    pub(crate) fn note_compensated(&mut self, role: RoleId, Displaced { call, key, holdings, cut, .. }: Displaced) {
        let is_renewed = !holdings.is_empty();
        let has_older_draws = || self.has_standing_draws() || self.held_draws().values().any(|number| *number > 0);
        // Despite a new UUID, an equal call may hold an older one. The digests of an opaque call cannot show that.
        if !call.is_unkeyed || (is_renewed && (call.is_opaque() || !has_older_draws())) {
            return;
        }
        let is_late = cut == 0;
        let place = (!is_renewed && !is_late).then(|| key.clone());
        let spent = SpentCall { place, ..SpentCall::of(&call) };
        // The role may have repeated the call before the late success.
        let mut calls = self.of(role).calls.iter().take_while(|_| is_late);
        let repeat = calls.find(|(its, other)| **its != key && other.is_unkeyed && spent.is_reused_by(its, other));
        match repeat.map(|(its, other)| other.as_uncompensated(role, its)) {
            Some(step) => self.list(AffectedStep { fate: spent.fate(), ..step }),
            None => self.spend(role, spent),
        }
    }

    /// Notes the original's unkeyed steps past the line of a fork. An equal call of the fork would share the original's effect.
    pub(super) fn note_forked_calls(&mut self, calls: &[(RoleId, Call)]) {
        let borrows_draws = self.has_standing_draws();
        if !borrows_draws {
            // All of the fork's UUIDs are new, so it cannot reuse one that the original has spent.
            self.effects.values_mut().filter_map(|it| it.draws.as_mut()).for_each(|draws| draws.spent.clear());
        }
        for (role, call) in calls.iter().filter(|(_, call)| borrows_draws && !call.is_opaque()) {
            self.spend(*role, SpentCall { is_forked: true, ..SpentCall::of(call) });
        }
    }

    /// Whether a new call may reuse the UUID of a step that was compensated without an operator's knowledge.
    pub fn needs_consent_to_repeat(&self, key: &str, call: &Call) -> bool {
        let mut spent = self.effects.values().filter_map(|it| it.draws.as_ref()).flat_map(|draws| &draws.spent);
        spent.any(|it| it.needs_consent && it.is_reused_by(key, call))
    }

    /// Lists a new call that may reuse a spent UUID. In a pool, another member may have spent it.
    pub(crate) fn report_spent_call(&mut self, role: RoleId, key: &str, call: &Call) {
        let mut fate = None;
        for draws in self.effects.values_mut().filter_map(|effects| effects.draws.as_mut()) {
            for spent in draws.spent.extract_if(.., |it| it.is_reused_by(key, call)) {
                fate = Some(spent.fate());
            }
        }
        if let Some(fate) = fate {
            self.list(AffectedStep { fate, ..call.as_uncompensated(role, key) });
        }
    }
}
