//! Records what `session rewind` does with the steps that it discards: which effects stay and are listed for an operator to check, which
//! failed steps keep their idempotency keys, and which results an operator has supplied.
//!
//! It applies from feature level 9 on.

use rekindle_protocol::image::RoleId;

use super::reports::is_unlisted;
use super::{Disposition, Doubt, Kind, LeftoverId, Standing, Supplied, Supply, Terms, round_of};
use crate::interactions::effects::{Call, Displaced, Effects, Fate};
use crate::interactions::signature::Signature;
use crate::limits;
use crate::printable::excerpt;
use crate::rollback::Rollbacks;
use crate::values::payload::Payload;

impl Displaced {
    pub(super) fn keeps_key(&self) -> bool {
        match self.disposition {
            Some(Disposition::Retried) => self.success().is_none() && !self.call.has_passed_key_on(),
            Some(Disposition::Supplied) => true,
            Some(Disposition::Listed | Disposition::Undone) | None => false,
        }
    }

    /// Whether its next run accounts for whatever it has done.
    fn is_covered_by_retry(&self) -> bool {
        let is_opaque = self.call.is_opaque() || self.call.signature.as_ref().is_some_and(|it| it.opaque);
        self.disposition == Some(Disposition::Supplied) || (self.call.is_idempotent() && !is_opaque)
    }

    /// Its fate in the plan of a rewind, unless it is still to be settled or compensated.
    pub(super) fn booked_fate(&self) -> Option<Fate> {
        match self.disposition? {
            Disposition::Supplied => Some(Fate::Supplied),
            Disposition::Undone => Some(Fate::Undone),
            _ if self.call.is_child() || !(self.is_void() || self.standing == Standing::Orphaned) => None,
            _ if !self.may_stand() => Some(Fate::Repeated),
            _ if self.keeps_key() && self.is_covered_by_retry() => Some(Fate::Retried),
            Disposition::Listed | Disposition::Retried => Some(Fate::Uncompensated),
        }
    }
}

impl Effects {
    /// Drops the retry of a step whose late success is about to be compensated. Returns whether there was one.
    pub(super) fn drop_retry(&mut self, key: &str, id: &str, execution: &str) -> bool {
        // Another request may have taken the key since. A detached run has a suffix after its execution.
        let is_its =
            |it: &Displaced| it.key == key && it.call.execution.split('+').next() == execution.split('+').next();
        let dropped = self.retries.extract_if(.., |its, it| its == id || is_its(it)).count() > 0;
        self.listed_doubts.retain(|(key, call)| !dropped || call.id(key) != id);
        dropped
    }
}

impl Rollbacks {
    /// The result that the step with this key gets instead of running, unless the role now calls it with other arguments.
    /// `requested` is the signature of a call that is not recorded yet.
    pub fn supplied(&self, role: RoleId, key: &str, requested: Option<&Signature>) -> Option<&Supplied> {
        let effects = self.effects_of(role)?;
        let supplied = effects.supplied.get(key)?;
        let signatures =
            supplied.signature.as_deref().zip(requested.or_else(|| effects.call(key)?.signature.as_deref()));
        let differences = signatures.and_then(|(its, own)| its.differences(own));
        differences.is_none_or(|it| it.is_empty()).then_some(supplied)
    }

    /// Why the step with this key cannot get an operator's result, if a compensation stands in the way.
    pub fn result_refusal(&self, role: RoleId, key: &str, has_succeeded: bool) -> Option<String> {
        let own = self.leftovers().filter(|(its, _, it)| *its == role && it.key == key);
        let mut detached = own.map(|(.., it)| it).filter(|it| it.standing == Standing::Detached);
        if let Some(late) = detached.find(|it| it.call.has_compensation() && it.success().is_some()) {
            return Some(format!(
                "step `{}` has succeeded late and is being compensated, so its receipt will no longer be valid\n\
                 hint: without `--result`, the step runs again",
                excerpt(&late.call.name, limits::NAME_BYTES)
            ));
        }
        let call = self.effects_of(role)?.call(key).filter(|it| has_succeeded && it.has_compensation())?;
        // An earlier supplied result may be corrected.
        self.supplied(role, key, None).is_none().then(|| {
            format!(
                "step `{}` has succeeded and has a compensation, which would undo the wrong thing with another result\n\
                 hint: without `--result`, the step is compensated and runs again",
                excerpt(&call.name, limits::NAME_BYTES)
            )
        })
    }

    /// In a trial, the role that has to decode a result.
    pub fn role_on_trial(&self) -> Option<RoleId> {
        let is_on_trial = |effects: &Effects| effects.supplied.values().any(|it| it.cut.is_none());
        self.effects.pairs().find(|(_, effects)| is_on_trial(effects)).map(|(role, _)| *role)
    }

    pub fn supply(&mut self, supply: &Supply, cut: Option<u64>) {
        let Supply { role, key, json, signature } = supply.clone();
        self.of(role).supplied.insert(key, Supplied { json, signature, cut });
    }

    /// The steps that rewinds have withdrawn and that keep their keys, with their roles.
    pub(super) fn retries(&self) -> impl Iterator<Item = (RoleId, &Displaced)> {
        self.effects.pairs().flat_map(|(role, effects)| effects.retries.values().map(|it| (*role, it)))
    }

    /// Whether it needs `Feature::SafeRewinds`.
    pub(crate) fn uses_safe_rewinds(&self) -> bool {
        let has_new_fate = |fate: Fate| matches!(fate, Fate::Retried | Fate::Supplied | Fate::Undone);
        self.request.as_ref().is_some_and(|it| it.options.is_some())
            || self.effects.values().any(|it| !it.retries.is_empty() || !it.supplied.is_empty())
            || self.leftovers().any(|(.., it)| it.disposition.is_some())
            || self.history.iter().flat_map(|it| &it.steps).any(|step| has_new_fate(step.fate))
    }

    /// Applies the terms of the current rewind to leftovers past its line.
    pub(super) fn book(&mut self, terms: &Terms, leftovers: &[LeftoverId]) {
        let (count, inherited) = (self.count, self.inherited);
        for id in leftovers {
            let keeps_keys = self.edition_rules(id.0).keeps_failed_keys;
            let Some(leftover) = self.leftover_mut(id).filter(|it| !it.is_final) else { continue };
            let is_its = |role: RoleId, key: &str| role == id.0 && key == leftover.key;
            let is_borrowed = leftover.outcomes.last().is_some_and(|it| it.order <= inherited);
            leftover.disposition =
                if terms.supply.as_ref().is_some_and(|it| is_its(it.role, &it.key) && leftover.cut == count) {
                    Some(Disposition::Supplied)
                } else if terms.undone.iter().any(|(role, key)| is_its(*role, key)) {
                    Some(Disposition::Undone)
                } else if is_borrowed || !leftover.call.is_effect() {
                    None
                } else if leftover.call.kind() == Kind::Step && keeps_keys {
                    Some(Disposition::Retried)
                } else {
                    Some(Disposition::Listed)
                };
        }
    }

    /// Remembers a step that leaves the ledger, if it keeps its key. Returns whether it did.
    pub(super) fn keep_for_retry(&mut self, (role, id): &LeftoverId, leftover: &Displaced) -> bool {
        let retries = &mut self.of(*role).retries;
        if !leftover.keeps_key() || retries.len() >= limits::DISPLACED_CALLS {
            return false;
        }
        let mut retry = leftover.clone();
        retry.call.close_settlement();
        retry.outcomes.iter_mut().for_each(|outcome| outcome.value = Payload::default());
        retries.insert(id.clone(), retry);
        true
    }

    /// Notes the end of a leftover that was compensated, or has had no effect.
    pub(crate) fn note_forgotten(&mut self, id: &LeftoverId, leftover: &Displaced) {
        if leftover.keeps_key() {
            let call = Call { doubt: None, ..leftover.call.clone() };
            let failure = Displaced { call, open: None, outcomes: Vec::new(), ..leftover.clone() };
            self.keep_for_retry(id, &failure);
            self.hold_draws(&failure);
        } else if leftover.success().is_some() {
            // A supplied result must not stand for an effect that no longer exists.
            let is_undone = |key: &str, it: &Supplied| key == leftover.key && it.cut < Some(leftover.cut);
            self.of(id.0).supplied.retain(|key, it| !is_undone(key, it));
        }
    }

    /// Notes the call that the role has just made under this key, which may retry a step.
    pub(crate) fn note_retry(&mut self, role: RoleId, key: &str) {
        let effects = self.of(role);
        let Some(call) = effects.calls.get_mut(key).filter(|_| !effects.retries.is_empty()) else { return };
        let id = call.id(key);
        let Some(earlier) = effects.retries.remove(&id) else { return };
        effects.listed_doubts.retain(|(key, call)| call.id(key) != id);
        if !earlier.is_covered_by_retry() {
            self.report(role, &earlier);
        } else if is_unlisted(&earlier) {
            call.doubt = Some(Doubt::Unknown(1));
        }
    }

    /// Drops what no call after a checkpoint in this round can use, and keeps the reports.
    pub(super) fn pass_rewinds(&mut self, role: RoleId, round: u64) {
        let effects = self.of(role);
        effects.supplied.retain(|key, _| round_of(key) >= round);
        let expired: Vec<_> = effects.retries.extract_if(.., |_, it| it.round < round).collect();
        for (_, retry) in &expired {
            self.report(role, retry);
        }
    }
}
