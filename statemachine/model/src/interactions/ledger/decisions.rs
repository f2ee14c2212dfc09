//! Applies an agent's decisions about the calls that a rollback has cut off: for example, an effect stays until the role repeats its call,
//! is reused, is compensated, or is listed for an operator. Also deletes the records of calls that a stable checkpoint has passed.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::reports::is_unlisted;
use super::{
    Class, Decision, Disposition, Heartbeat, Kind, LeftoverId, Predecessors, Standing, Transition, Withdrawn, round_of,
};
use crate::interactions::effects::{Call, Consent, Displaced, Form};
use crate::journal::Checkpoint;
use crate::rollback::Rollbacks;

impl Rollbacks {
    /// Every leftover, with its role and its id.
    pub fn leftovers(&self) -> impl Iterator<Item = (RoleId, &String, &Displaced)> {
        self.effects.pairs().flat_map(|(role, effects)| effects.displaced.iter().map(|(id, it)| (*role, id, it)))
    }

    pub fn leftover(&self, (role, id): &LeftoverId) -> Option<&Displaced> {
        self.effects_of(*role)?.displaced.get(id)
    }

    pub(super) fn leftover_mut(&mut self, (role, id): &LeftoverId) -> Option<&mut Displaced> {
        self.effects.get_mut(role)?.displaced.get_mut(id)
    }

    pub fn select(&self, matches: impl Fn(RoleId, &Displaced) -> bool) -> Vec<LeftoverId> {
        self.leftovers().filter(|(role, _, it)| matches(*role, it)).map(|(role, id, _)| (role, id.clone())).collect()
    }

    /// Whether it holds anything that level 6 does not have.
    pub(crate) fn uses_ledger(&self) -> bool {
        !self.reports.is_empty()
            || self.leftovers().any(|(.., it)| it.standing != Standing::Unsorted)
            || self.effects.values().any(|it| it.was_cut || it.returned.is_some())
            || self.calls().any(|call| call.form == Form::Full)
    }

    pub fn decide(&mut self, decision: &Decision) -> Vec<Withdrawn> {
        let void = match decision {
            Decision::Doubt(id) => self.give_up(id).into_iter().collect(),
            Decision::Assess { role, note } => {
                self.note_doubt(*role, note);
                Vec::new()
            }
            Decision::Pivot => self.pivot(),
            Decision::Claim { role, key, leftover, call, is_unverified } => {
                self.claim((*role, key), leftover, call, *is_unverified);
                Vec::new()
            }
            Decision::Accept(leftovers) => self.accept(leftovers),
            Decision::Outdate(leftovers) => {
                self.outdate(leftovers);
                Vec::new()
            }
            Decision::Conclude => self.conclude_repair(),
            Decision::ChangedUrls(names) => {
                self.note_changed_urls(names);
                Vec::new()
            }
            Decision::Overtake(role) => self.overtake(*role),
            Decision::Cancel { leftover, .. } => vec![leftover.clone()],
            Decision::Stop => {
                self.stop(|_| true);
                Vec::new()
            }
            Decision::StopRoles(roles) => {
                self.stop(|role| roles.contains(role));
                Vec::new()
            }
            Decision::Skip { role, key } => {
                self.list_skipped(*role, key);
                Vec::new()
            }
            Decision::Draw { role, batch, begins_fork } => {
                self.note_draw(*role, *batch, *begins_fork);
                Vec::new()
            }
            Decision::Unkeyed { role, key, is_leftover } => {
                self.note_unkeyed(*role, key, *is_leftover);
                Vec::new()
            }
            Decision::Spent { role, key, call } => {
                self.report_spent_call(*role, key, call);
                Vec::new()
            }
            Decision::Receipt { role, key, is_unreceived } => {
                self.note_receipt(*role, key, *is_unreceived);
                Vec::new()
            }
            Decision::Heartbeat { role, key, json } => {
                self.note_heartbeat(*role, key, json);
                Vec::new()
            }
            Decision::Offer { role, key, offer } => {
                self.of(*role).note_offer(key, *offer);
                Vec::new()
            }
            Decision::Untaken { role, key, note } => {
                self.note_untaken(*role, key, *note);
                Vec::new()
            }
            Decision::Unclear { role, id, step } => {
                self.of(*role).note_unclear(id, step.as_deref());
                Vec::new()
            }
            Decision::Failure(reason) => {
                self.failure = Some(reason.clone());
                Vec::new()
            }
            Decision::Sweep { .. } => Vec::new(),
            Decision::Replay { role, note } => {
                self.note_replay(*role, note.clone());
                Vec::new()
            }
            Decision::Return { role, checkpoint } => {
                self.of(*role).returned = Some(checkpoint.clone());
                Vec::new()
            }
        };
        let withdrawn = void.iter().filter_map(|id| self.withdraw(id)).collect();
        self.drop_finished_answers();
        withdrawn
    }

    fn claim(&mut self, (role, key): (RoleId, &str), leftover: &LeftoverId, call: &Call, is_unverified: bool) {
        if is_unverified {
            self.orphan(leftover);
        }
        let claimed = self.of(leftover.0).displaced.remove(&leftover.1);
        // The agent may not know the id under which a child has started.
        let child = claimed.as_ref().map(|it| &it.call).filter(|it| it.is_child() && call.is_child());
        let detail = child.unwrap_or(call).detail.clone();
        let doubt = claimed.as_ref().filter(|it| it.success().is_none()).and_then(|it| it.call.doubt);
        let offer = claimed.as_ref().filter(|it| it.success().is_none()).and_then(|it| it.call.offer);
        let is_unkeyed = claimed.as_ref().is_some_and(|it| it.call.is_unkeyed);
        if let Some(claimed) = claimed.filter(|it| it.is_disturbed || is_unverified || call.is_reported) {
            self.report(leftover.0, &claimed);
        }
        if role != leftover.0 && call.origin.is_some() {
            self.hand_over_unclear(leftover, (role, &call.id(key)));
        }
        let call = Call { detail, doubt, is_unkeyed, offer, ..call.clone() };
        self.of(role).calls.insert(key.to_owned(), Box::new(call));
    }

    fn note_heartbeat(&mut self, role: RoleId, key: &str, json: &str) {
        if let Some(call) = self.of(role).calls.get_mut(key) {
            call.heartbeat = Some(Box::new(Heartbeat { execution: call.execution.clone(), json: json.to_owned() }));
        }
    }

    /// Whether it needs `Feature::Heartbeats`.
    pub(crate) fn uses_heartbeats(&self) -> bool {
        self.all_calls().any(|call| call.heartbeat.is_some())
    }

    /// Those in the journals, and those that cuts and checkpoints have left.
    pub(super) fn all_calls(&self) -> impl Iterator<Item = &Call> {
        let displaced = self.leftovers().map(|(.., it)| it).chain(self.retries().map(|(_, it)| it));
        let doubted = self
            .effects
            .values()
            .flat_map(|it| it.passed_doubts.iter().chain(it.listed_doubts()))
            .map(|(_, call)| call);
        self.calls().chain(displaced.map(|it| &it.call)).chain(doubted)
    }

    fn overtake(&mut self, role: RoleId) -> Vec<LeftoverId> {
        for leftover in self.of(role).displaced.values_mut() {
            leftover.is_disturbed |= leftover.standing == Standing::Orphaned && !leftover.is_loose;
        }
        let foundation = self.foundation();
        let is_read = |it: &Displaced| it.class() == Class::ReadOnly && !it.is_loose && it.open_repair().is_none();
        self.select(|its, it| is_read(it) && (its == role || !it.precedes(its, &foundation)))
    }

    fn stop(&mut self, has_ended: impl Fn(&RoleId) -> bool) {
        let ended = self.effects.pairs_mut().filter(|(role, _)| has_ended(role));
        let leftovers = ended.flat_map(|(_, effects)| effects.displaced.values_mut());
        for leftover in leftovers.filter(|it| it.cut == self.count && it.class() == Class::Irreversible) {
            let stays = leftover.call.is_child() || (leftover.success().is_some() && !leftover.call.has_compensation());
            // The cleanup has not known of an unreceived effect, so its report must survive the cut.
            leftover.is_final = stays && !leftover.call.is_unreceived;
        }
    }

    /// Withdraws a leftover that an operator has undone, and gives up those that rest on it.
    pub fn note_undone(&mut self, id: &LeftoverId) -> Vec<Withdrawn> {
        self.outdate(&self.successors([id].into_iter()));
        for successor in self.successors([id].into_iter()) {
            if let Some(leftover) = self.leftover_mut(&successor).filter(|it| it.is_owed()) {
                leftover.consent = Consent::Given;
            }
        }
        self.list_undone(id);
        if let Some(leftover) = self.leftover_mut(id) {
            (leftover.call.is_reported, leftover.disposition) = (true, None);
            leftover.standing.apply(Transition::Undo);
        }
        self.follow_undoing().iter().chain([id]).filter_map(|id| self.withdraw(id)).collect()
    }

    /// Deletes the calls before a stable checkpoint, since no rollback goes back further, and the leftovers that have expired with them.
    pub fn pass_checkpoint(&mut self, role: RoleId, checkpoint: &Checkpoint) -> Vec<Withdrawn> {
        let Some(effects) = self.effects.get_mut(&role) else { return Vec::new() };
        effects.returned.take_if(|_| checkpoint.progress.down);
        if let Some(replays) = &mut effects.replays {
            replays.memos.retain(|_, memo| memo.position.is_none_or(|at| at >= checkpoint.progress.position));
        }
        let passed: Vec<_> =
            effects.calls.extract_if(.., |_, call| call.position < checkpoint.progress.position).collect();
        let round = passed.iter().map(|(key, _)| round_of(key)).max().unwrap_or(0);
        effects.callback_executions.retain(|key, _| round_of(key) >= round);
        effects.deadlines.retain(|(its, _)| *its >= round);
        effects.draws.iter_mut().for_each(|draws| draws.pass_checkpoint(checkpoint.progress.position, round));
        let expired =
            effects.displaced.iter().filter(|(_, it)| it.has_expired(round) && it.call.kind() != Kind::Callback);
        let expired: Vec<LeftoverId> = expired.map(|(id, _)| (role, id.clone())).collect();
        self.pass_receipts(role, &passed);
        self.pass_doubts(role, passed);
        self.pass_rewinds(role, round);
        let withdrawn = expired.iter().filter_map(|id| self.withdraw(id)).collect();
        self.pass_unclear(role);
        withdrawn
    }

    /// The predecessors of the effects that stay: the irreversible leftovers, the kept ones, and those that are claimed.
    pub fn foundation(&self) -> Predecessors {
        let held = self.held_draws();
        let stays = |it: &&Displaced| {
            it.is_owed()
                || it.is_kept_for_draws(&held)
                || (it.open_repair().is_some() && it.class().is_effect())
                || (it.standing == Standing::Pending && !it.is_discarded && it.class() == Class::Irreversible)
        };
        let claimed = self.calls().filter(|call| call.is_effect());
        let calls = self.leftovers().map(|(.., it)| it).filter(stays).map(|it| &it.call).chain(claimed);
        let mut foundation = Predecessors::default();
        calls.filter_map(|call| call.place.after.as_deref()).for_each(|after| foundation.merge(after));
        foundation
    }

    /// These leftovers, and the kept effects that rest on a reversible one among them.
    pub fn with_dependents(&self, leftovers: &[LeftoverId]) -> Vec<LeftoverId> {
        let undone = leftovers.iter().filter(|id| self.leftover(id).is_some_and(|it| it.class() == Class::Reversible));
        let dependents =
            self.successors(undone).into_iter().filter(|id| self.leftover(id).is_some_and(Displaced::is_owed));
        dependents.chain(leftovers.iter().cloned()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub fn successors<'a>(&self, leftovers: impl Iterator<Item = &'a LeftoverId>) -> Vec<LeftoverId> {
        let mut oldest: BTreeMap<(RoleId, u64), &Displaced> = BTreeMap::new();
        for (role, it) in
            leftovers.filter_map(|id| Some((id.0, self.leftover(id).filter(|it| it.call.place.rank.is_some())?)))
        {
            let known = oldest.entry((it.call.place.ranked_as.unwrap_or(role), it.cut)).or_insert(it);
            if it.call.place.rank < known.call.place.rank {
                *known = it;
            }
        }
        let follows = |after: &Predecessors| oldest.iter().any(|((role, _), it)| it.precedes(*role, after));
        self.select(|_, it| it.call.place.after.as_deref().is_some_and(follows))
    }

    fn pivot(&mut self) -> Vec<LeftoverId> {
        self.adopt_unsorted();
        let foundation = self.foundation();
        let held = self.held_draws();
        for id in self.select(|_, it| it.standing == Standing::Pending) {
            let Some(leftover) = self.leftover_mut(&id) else { continue };
            let is_needed =
                !leftover.is_discarded && leftover.precedes(id.0, &foundation) && !Mutant::NoPivot.is_injected();
            let is_needed = is_needed || leftover.open_repair().is_some();
            let is_undone = leftover.class() == Class::Reversible && !is_needed && !leftover.is_kept_for_draws(&held);
            leftover.standing.apply(if is_undone { Transition::Undo } else { Transition::Keep });
            // The rewind has promised to compensate this step, whose outcome is still unknown.
            if leftover.is_void() && leftover.class() == Class::Irreversible {
                self.orphan(&id);
            }
        }
        self.renew_draws();
        self.note_spent_calls(&held);
        self.follow_undoing()
    }

    pub(super) fn accept(&mut self, leftovers: &[LeftoverId]) -> Vec<LeftoverId> {
        let leftovers = self.with_dependents(leftovers);
        let held = self.held_draws();
        for id in &leftovers {
            match self.leftover_mut(id) {
                Some(leftover) if leftover.class() == Class::Reversible => leftover.standing.apply(Transition::Undo),
                _ => self.orphan(id),
            }
        }
        self.note_spent_calls(&held);
        self.follow_undoing()
    }

    /// Marks the orphans that lose their foundation. Returns the leftovers that can no longer be claimed.
    fn follow_undoing(&mut self) -> Vec<LeftoverId> {
        let mut void = self.select(|_, it| it.is_void());
        for id in self.successors(self.select(|_, it| it.standing == Standing::Undoing).iter()) {
            match self.leftover_mut(&id) {
                Some(leftover) if leftover.standing == Standing::Orphaned => leftover.is_disturbed = true,
                Some(leftover) if leftover.class() == Class::ReadOnly => void.push(id),
                _ => {}
            }
        }
        let holders = self.leftovers().filter(|(.., it)| it.is_owed()).map(|(.., it)| &it.call);
        let held: BTreeSet<&String> = holders.flat_map(|call| &call.callbacks).collect();
        if !Mutant::CallbackSurvives.is_injected() {
            let is_free = |it: &Displaced| {
                !held.contains(&it.call.name) && it.open_repair().is_none() && !self.keeps_url(&it.call.name)
            };
            void.extend(self.select(|_, it| it.call.kind() == Kind::Callback && is_free(it)));
        }
        void
    }

    /// Brings the leftovers of level 6 under the ledger's rules. Their order is unknown.
    pub(super) fn adopt_unsorted(&mut self) {
        for effects in self.effects.values_mut() {
            let round = effects.displaced.keys().map(|key| round_of(key)).max().unwrap_or(0);
            for (key, leftover) in effects.displaced.iter_mut().filter(|(_, it)| it.standing == Standing::Unsorted) {
                (leftover.key, leftover.round) = (key.clone(), round);
                // The operator has undone it.
                if leftover.consent == Consent::Given
                    && leftover.call.has_compensation()
                    && leftover.success().is_some()
                {
                    *leftover = Displaced { is_discarded: true, ..Displaced::default() };
                }
                leftover.standing.apply(Transition::Submit);
                if leftover.call.is_child() {
                    effects.child_ids.insert(leftover.call.name.clone());
                }
                // Level 6 claims one attempt at a time, and the next attempt claims the rest.
                effects.calls.remove(key);
            }
        }
    }

    pub fn withdraw(&mut self, (role, id): &LeftoverId) -> Option<Withdrawn> {
        let effects = self.effects.get_mut(role)?;
        let leftover = effects.displaced.remove(id)?;
        if leftover.call.kind() == Kind::Callback {
            effects.callback_executions.insert(leftover.key.clone(), effects.execution.clone());
            self.answers.iter_mut().for_each(|answers| drop(answers.urls.remove(&leftover.call.name)));
        }
        let is_abandoned = match leftover.disposition {
            Some(Disposition::Supplied | Disposition::Undone) => false,
            Some(Disposition::Listed | Disposition::Retried) => is_unlisted(&leftover),
            // Below feature level 9, only the plan of a rewind names a step without a compensation.
            None => leftover.is_in_doubt() && (!leftover.is_discarded || leftover.call.has_compensation()),
        };
        self.discrepancies += u64::from(is_abandoned && leftover.standing != Standing::Orphaned);
        let is_retried = self.keep_for_retry(&(*role, id.clone()), &leftover);
        if leftover.standing == Standing::Orphaned || is_abandoned {
            // A retry has a report of its own.
            if !is_retried {
                self.report(*role, &leftover);
            }
            self.of(*role).keep_listed_doubt(&leftover);
        }
        self.hold_draws(&leftover);
        Some(Withdrawn { role: *role, id: id.clone(), leftover })
    }
}

impl Displaced {
    /// Whether a request of this round comes too late to claim it. A kept effect does not expire.
    pub fn has_expired(&self, round: u64) -> bool {
        self.round < round && matches!(self.standing, Standing::Kept | Standing::Orphaned) && !self.is_owed()
    }
}
