//! Records which of the calls that `session repair` has cut off may still be reused. Their effects stay in place until the restarted roles
//! have repeated all that they can. The rest are then compensated, or listed for an operator to check.
//!
//! It applies from feature level 10 on.

use rekindle_protocol::image::RoleId;

use super::{Class, Disposition, Kind, LeftoverId, Precedence, RepairState, Standing, Terms, UrlState, Validity};
use crate::interactions::effects::{Call, Consent, Displaced, Effects, Fate};
use crate::rollback::{Origin, Rollbacks};

impl Displaced {
    /// Set while a repair has yet to decide about it.
    pub fn open_repair(&self) -> Option<RepairState> {
        self.repair.filter(|_| !self.is_discarded && matches!(self.standing, Standing::Pending | Standing::Kept))
    }

    /// Its fate in the plan of a repair. `keeps_keys` is set if a failed step runs again under its idempotency key.
    pub fn corrected_fate(&self, keeps_keys: bool) -> Option<Fate> {
        let is_retried = keeps_keys && self.call.is_idempotent() && self.success().is_none();
        Some(match (self.open_repair()?.validity, self.class()) {
            (Validity::Valid, Class::ReadOnly) if self.success().is_some() => Fate::Kept,
            (_, Class::Inert | Class::ReadOnly) => Fate::Repeated,
            (Validity::Valid, Class::Reversible) => Fate::Reversible,
            (_, Class::Reversible) => Fate::Compensated,
            (Validity::Wrong, Class::Irreversible) if is_retried => Fate::Retried,
            (Validity::Wrong, Class::Irreversible) => Fate::Uncompensated,
            (_, Class::Irreversible) => Fate::Irreversible,
        })
    }
}

impl Effects {
    /// Takes back what the checkpoints up to this position have deleted, from an `older` copy. What they have listed stays listed.
    pub fn reopen(&mut self, older: &Effects, position: u64) {
        for (key, call) in older.calls().filter(|(_, call)| call.position < position) {
            let passed = self.passed_doubts.remove(key);
            let is_listed = passed.is_none() && call.is_unknown();
            let mut call = Call { is_unreceived: false, ..passed.unwrap_or_else(|| call.clone()) };
            if is_listed {
                call.is_reported = true;
                call.close_settlement();
            }
            self.calls.entry(key.clone()).or_insert_with(|| Box::new(call));
        }
        self.repeat_taken_offers();
        for (key, execution) in &older.callback_executions {
            self.callback_executions.entry(key.clone()).or_insert_with(|| execution.clone());
        }
        let memos = older.replays.iter().flat_map(|it| it.memos.pairs());
        for (key, memo) in memos.filter(|(_, memo)| memo.position.is_some_and(|at| at < position)) {
            self.replays.get_or_insert_default().memos.get_or_insert_with(key.clone(), || memo.clone());
        }
        if let Some((own, earlier)) = self.draws.as_mut().zip(older.draws.as_ref()) {
            let first = own.batches.first().map_or(u64::MAX, |it| it.number);
            let passed = earlier.batches.iter().filter(|it| it.number < first && it.position < position);
            own.batches.splice(..0, passed.copied());
        }
        // The messages of a later return are no longer stored, so the role has to send them again.
        self.returned.take_if(|own| older.returned.as_ref() != Some(&*own));
    }
}

impl Rollbacks {
    /// Whether a repair has leftovers that are neither claimed nor given up, or a URL without a decision.
    pub fn is_repairing(&self) -> bool {
        self.leftovers().any(|(.., it)| it.open_repair().is_some()) || self.has_undecided_url()
    }

    /// Whether it needs `Feature::Repairs`.
    pub(crate) fn uses_repairs(&self) -> bool {
        !self.resolutions.is_empty()
            || matches!(&self.request, Some(request) if request.uses_repairs())
            || self.refusal.is_some()
            || self.history.iter().any(|it| it.origin == Origin::Repair || it.request.is_some())
            || self.leftovers().any(|(.., it)| it.repair.is_some())
    }

    /// Submits the leftovers of the last cut to a repair, with those that earlier cuts have kept. Called before they are ordered.
    pub(super) fn begin_repair(&mut self, terms: Option<&Terms>) {
        let count = self.count;
        let is_open = |it: &Displaced| !it.is_discarded && matches!(it.standing, Standing::Pending | Standing::Kept);
        let has_older = self.leftovers().any(|(.., it)| it.cut < count && is_open(it));
        let mut withdrawn = Vec::new();
        for id in self.select(|_, it| is_open(it)) {
            let Some(leftover) = self.leftover_mut(&id) else { continue };
            let repair = leftover.repair.get_or_insert_default();
            let Some(terms) = terms else { continue };
            let is_in =
                |keys: &[(RoleId, String)]| keys.iter().any(|(role, key)| (*role, key) == (id.0, &leftover.key));
            repair.is_confirmed = is_in(&terms.confirmed) || (repair.is_confirmed && terms.continues_repair);
            if is_in(&terms.wrong) {
                repair.validity = Validity::Wrong;
            }
            // An equal call claims a child as usual, and gets the result in place of the child's own.
            let is_supplied = leftover.cut == count
                && !leftover.call.is_child()
                && terms.supply.as_ref().is_some_and(|it| (it.role, &it.key) == (id.0, &leftover.key));
            let is_renewed = leftover.call.kind() == Kind::Callback && terms.renewed.contains(&leftover.call.name);
            leftover.is_discarded = is_supplied || is_renewed || is_in(&terms.undone);
            withdrawn.extend(leftover.is_discarded.then(|| id.clone()));
            leftover.is_loose = false;
            if !terms.continues_repair {
                leftover.consent = Consent::NotAsked;
            } else if terms.renewed.iter().any(|name| leftover.call.hands_out(name)) {
                // The operator has asked for a new URL, which this call has to hand out.
                leftover.consent = Consent::Given;
            }
            // The journal has the order in which the session has accepted its earlier claims.
            if !has_older {
                leftover.call.place =
                    Precedence { first_order: leftover.call.place.first_order, ..Precedence::default() };
            }
        }
        if let Some(terms) = terms {
            self.book(terms, &withdrawn);
            for (role, key) in terms.wrong.iter().chain(&terms.undone) {
                self.of(*role).supplied.remove(key);
            }
        }
    }

    /// Outdates what follows an effect that the operator has undone, and the reads after a failed effect that now has a result.
    pub(super) fn follow_terms(&mut self) {
        let undone = self.select(|_, it| it.disposition == Some(Disposition::Undone) && it.call.is_effect());
        self.outdate(&self.successors(undone.iter()));
        let completed = self.select(|_, it| {
            it.disposition == Some(Disposition::Supplied) && it.call.is_effect() && it.success().is_none()
        });
        let mut reads = self.successors(completed.iter());
        reads.retain(|id| self.leftover(id).is_some_and(|it| it.call.is_readonly()));
        self.outdate(&reads);
    }

    pub(super) fn outdate(&mut self, leftovers: &[LeftoverId]) {
        for id in leftovers {
            let repair = self.leftover_mut(id).and_then(|it| it.repair.as_mut());
            if let Some(repair) = repair.filter(|it| it.validity == Validity::Valid) {
                repair.validity = Validity::Outdated;
            }
        }
    }

    /// Gives up what no call has claimed. Returns the leftovers that leave the ledger.
    pub(super) fn conclude_repair(&mut self) -> Vec<LeftoverId> {
        let (mut effects, mut repeated, mut void) = (Vec::new(), Vec::new(), Vec::new());
        let has_decided_urls = self.answers.is_some();
        // Only a stop ends a repair that has an undecided URL.
        self.answers.iter_mut().for_each(|answers| answers.urls.retain(|_, url| url.state == UrlState::Kept));
        for id in self.select(|_, it| it.open_repair().is_some()) {
            let Some(leftover) = self.leftover_mut(&id) else { continue };
            let (repair, class) = (leftover.repair.unwrap_or_default(), leftover.class());
            leftover.repair.take_if(|_| class != Class::Irreversible);
            if repair.is_confirmed {
                leftover.consent = Consent::Given;
                leftover.call.is_reported |= class == Class::Irreversible;
            }
            if has_decided_urls && class == Class::Reversible && !leftover.call.callbacks.is_empty() {
                leftover.consent = Consent::Given;
            }
            // Its repeat gets a new idempotency key, on which it relies.
            if leftover.is_reversible_success() && !leftover.may_rely_on_uuid() {
                leftover.holdings.clear();
            }
            if repair.validity == Validity::Wrong || (class == Class::Inert && leftover.call.kind() == Kind::Step) {
                leftover.is_discarded = true;
                repeated.push(id.clone());
            }
            match class {
                Class::Reversible | Class::Irreversible => effects.push(id),
                Class::ReadOnly => void.push(id),
                Class::Inert => {}
            }
        }
        self.book(&Terms::default(), &repeated);
        self.effects.values_mut().flat_map(|it| &mut it.draws).for_each(|draws| draws.kept.clear());
        // A question that follows other effects is a new one.
        for own in self.effects.values_mut().filter(|_| !effects.is_empty()) {
            own.deadlines.clear();
        }
        void.extend(self.accept(&effects));
        void
    }

    /// Withdraws the questions of a pause, so that its end is no consent.
    pub fn withdraw_questions(&mut self) {
        let leftovers = self.effects.values_mut().flat_map(|effects| effects.displaced.values_mut());
        leftovers.filter(|it| it.consent == Consent::Asked).for_each(|it| it.consent = Consent::NotAsked);
    }
}
