//! Applies a rollback to a session's record of calls: those after the recovery line leave their roles' journals and become *leftovers*,
//! which wait to be reused by an equal call, compensated, or listed for an operator to check.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;

use super::causality::{Point, Points};
use super::{Class, Disposition, Kind, Link, STARTED_KEY, Standing, Terms, Transition, Validity, Withdrawn, round_of};
use crate::interactions::effects::{Call, Detail, Displaced, Effects, Fate};
use crate::interactions::inbox::CALLBACK_LABEL;
use crate::journal::{Attempt, Event, Signal};
use crate::rollback::{AffectedStep, Change, Cut, Origin, Reason, Rollback, Rollbacks};
use crate::session::lifecycle::Status;

impl Rollbacks {
    /// Returns the changes that move the callbacks past the line whose tokens only calls past the line have handed out, so that they share
    /// the fate of those calls. The role's `events` begin at the position `base`.
    pub fn release_callbacks(&self, cut: &Cut, base: u64, events: &[Event]) -> Vec<Change> {
        let Some(Effects { calls, .. }) = self.effects_of(cut.role) else { return Vec::new() };
        let is_private = |callback: &Call| {
            let mut holders = calls.values().filter(|it| it.callbacks.contains(&callback.name)).peekable();
            let mut kept = (base..cut.to).zip(events).filter(|(at, _)| *at >= callback.position);
            holders.peek().is_some()
                && holders.all(|it| it.position >= cut.to)
                && kept.all(|(_, event)| match event {
                    Event::Signal(signal) => signal.label != callback.name,
                    event => !matches!(event, Event::Sent { .. } | Event::Output),
                })
        };
        let private =
            calls.iter().filter(|(_, it)| it.kind() == Kind::Callback && it.position < cut.to && is_private(it));
        let moved = private.map(|(key, it)| (key.clone(), Call { position: cut.to, ..Call::clone(it) }));
        moved.map(|(key, call)| Change::Call { role: cut.role, key, attempt: String::new(), call }).collect()
    }

    /// Applies a cut under the ledger's rules. `roles` is the size of the session, and `links` are its messages in causal order.
    /// `cut_journal` cuts a role's journal, and returns the removed events and its open attempts.
    pub fn displace(
        &mut self,
        rollback: &mut Rollback,
        execution: &str,
        (roles, links): (usize, &[Link]),
        mut cut_journal: impl FnMut(&Cut) -> (Vec<Event>, Vec<Attempt>),
    ) -> Vec<Withdrawn> {
        let (origin, terms) = (rollback.origin, rollback.terms.take());
        let is_repair = origin == Origin::Repair || (!origin.is_manual() && self.is_repairing());
        self.drop_stale_resolutions();
        self.begin_cut(origin);
        self.adopt_unsorted();
        // A role that is not cut may have leftovers of an earlier rollback, which follow a message past this line.
        let is_past = |role: RoleId, it: &Displaced| {
            let sends = |cut: &Cut| it.call.place.after.as_ref().and_then(|after| after.sends.get(&cut.role)).copied();
            rollback.cuts.iter().any(|cut| cut.role == role || sends(cut) > Some(cut.sent.sum()))
        };
        let mut withdrawn = Vec::new();
        if origin == Origin::Rewind {
            // The effects that earlier rollbacks have left belong to no run that the operator has asked to repeat.
            let stays =
                |it: &Displaced| it.class() == Class::Irreversible || (it.is_in_doubt() && !it.needs_settling());
            let earlier = self.select(|role, it| {
                is_past(role, it) && it.call.kind() == Kind::Step && it.standing != Standing::Detached && stays(it)
            });
            if let Some(terms) = &terms {
                self.book(terms, &earlier);
            }
            for id in &earlier {
                self.orphan(id);
            }
            withdrawn.extend(earlier.iter().filter_map(|id| self.withdraw(id)));
            for id in
                self.select(|role, it| is_past(role, it) && matches!(it.standing, Standing::Pending | Standing::Kept))
            {
                if let Some(leftover) = self.leftover_mut(&id) {
                    leftover.standing.apply(Transition::Submit);
                    leftover.is_discarded = true;
                }
            }
        }
        let mut points = Points::new();
        let mut forked = Vec::new();
        for cut in &rollback.cuts {
            let (removed, open) = cut_journal(cut);
            self.cut_outputs(cut, origin, &removed);
            self.originals.iter_mut().for_each(|original| original.cut(cut.role, cut.to));
            let (number, inherited, unrecorded) = (self.count, self.inherited, self.unrecorded);
            let effects = self.of(cut.role);
            let mut fresh = effects.take_past(cut, (&removed, &open), unrecorded);
            effects.cut_untaken(&mut fresh);
            for (key, step) in fresh.iter_mut().filter(|(_, it)| origin == Origin::Rewind && it.call.stands_for_start())
            {
                step.open = step.open.take().or_else(|| step.outcomes.is_empty().then(|| format!("{key}/1")));
            }
            let unkeyed = fresh.values().filter(|it| origin == Origin::Fork && it.call.is_unkeyed);
            forked.extend(unkeyed.map(|it| (cut.role, it.call.clone())));
            points.insert(cut.role, effects.admit(fresh, cut, &removed, number));
            effects.reconsider(origin, inherited);
            effects.keep_deadlines(number, origin, &removed);
            effects.draws.iter_mut().for_each(|draws| draws.cut(cut, origin));
            execution.clone_into(&mut effects.execution);
            effects.supplied.retain(|key, _| origin != Origin::Rewind || effects.calls.contains_key(key));
        }
        if origin.is_requested() {
            self.answers = terms.as_ref().and_then(|it| it.answers.clone());
        }
        self.apply_terms(terms.as_deref(), is_repair);
        self.order(points, links);
        if origin == Origin::Repair {
            self.follow_terms();
        }
        self.trace_draws();
        if origin == Origin::Repair {
            self.release_draws(terms.as_ref().is_some_and(|it| it.renews_uuids));
        }
        self.note_cut_senders(&rollback.cuts);
        rollback.steps = self.fates();
        if origin == Origin::Fork {
            self.note_forked_calls(&forked);
            for role in (0..=u16::MAX).map(RoleId).take(roles) {
                execution.clone_into(&mut self.of(role).execution);
                self.of(role).disown_doubts();
            }
        }
        let void = self.select(|_, it| origin == Origin::Fork || it.is_void());
        withdrawn.extend(void.iter().filter_map(|id| self.withdraw(id)));
        if origin == Origin::Fork {
            (self.reports, self.resolutions, self.discrepancies) = (Vec::new(), Vec::new(), 0);
        }
        withdrawn
    }

    /// `corrects` is set for the cut of a repair, and for a rollback that interrupts a repair.
    fn apply_terms(&mut self, terms: Option<&Terms>, is_repair: bool) {
        if is_repair {
            self.begin_repair(terms);
        }
        let Some(terms) = terms else { return };
        if !is_repair {
            self.book(terms, &self.select(|_, it| it.is_discarded && it.standing == Standing::Pending));
        }
        if let Some(supply) = &terms.supply {
            self.supply(supply, Some(self.count));
        }
        // The sender of a new answer needs the time again.
        for effects in self.effects.values_mut().filter(|_| !(terms.dropped.is_empty() && terms.renewed.is_empty())) {
            effects.deadlines.clear();
        }
    }

    /// From feature level 8 on, a rewind also names the steps that it may yet compensate, and what it has withdrawn: the effects of earlier
    /// rollbacks, which it may repeat, and the callbacks that one of these signals has delivered.
    pub fn complete_plan(&self, rollback: &mut Rollback, withdrawn: &[Withdrawn], signals: &[Signal]) {
        if rollback.origin != Origin::Rewind {
            return;
        }
        let running = self.leftovers().filter(|(.., it)| it.cut == self.count && it.may_yet_succeed());
        let running: BTreeSet<_> = running.map(|(role, _, it)| (role, it.key.clone())).collect();
        for step in &mut rollback.steps {
            if step.fate == Fate::Uncompensated && running.contains(&(step.role, step.key.clone())) {
                step.fate = Fate::Unsettled;
            }
        }
        for Withdrawn { role, leftover, .. } in withdrawn {
            let step = leftover.call.as_uncompensated(*role, &leftover.key);
            if leftover.call.is_delivered(signals) {
                rollback.steps.push(AffectedStep { name: CALLBACK_LABEL.to_owned(), fate: Fate::Withdrawn, ..step });
            } else if leftover.standing == Standing::Orphaned {
                rollback.steps.push(AffectedStep { fate: leftover.booked_fate().unwrap_or(step.fate), ..step });
            } else if leftover.cut < self.count && leftover.call.is_effect() && leftover.has_failed() {
                rollback.steps.push(AffectedStep { fate: Fate::Repeated, ..step });
            }
        }
    }

    /// What the rules will do with the steps that the last cut has displaced, if the interrupted ones can be settled.
    fn fates(&self) -> Vec<AffectedStep> {
        let foundation = self.foundation();
        let held = self.held_draws();
        let mut steps: Vec<_> = self
            .leftovers()
            .filter(|(.., it)| {
                it.cut == self.count || it.open_repair().is_some() || (it.call.is_child() && it.is_discarded)
            })
            .collect();
        // A rewind reports no child as an orphan, so its plan names them.
        steps.retain(|(.., it)| {
            it.open.is_some()
                || it.is_in_doubt()
                || !it.outcomes.is_empty()
                || (it.call.is_child() && (it.is_discarded || it.repair.is_some()))
        });
        steps.sort_by_key(|(role, _, it)| (*role, it.call.place.rank.unwrap_or(u64::MAX)));
        let affected = |(role, _, it): (RoleId, &String, &Displaced)| {
            let fate = match it.class() {
                _ if it.call.is_child() && it.is_void() => Fate::Uncompensated,
                _ if it.call.is_child() || it.is_kept_for_draws(&held) => Fate::Kept,
                Class::Reversible if it.is_discarded || !it.precedes(role, &foundation) => Fate::Compensated,
                _ if !it.is_discarded && it.call.arguments.is_some() && it.success().is_some() => Fate::Kept,
                Class::Irreversible if it.has_effect() => Fate::Uncompensated,
                Class::Inert if it.is_in_doubt() && (!it.call.is_idempotent() || it.call.has_compensation()) => {
                    Fate::Uncompensated
                }
                _ => Fate::Repeated,
            };
            AffectedStep {
                role,
                key: it.key.clone(),
                name: it.call.listed_name().to_owned(),
                fate: it
                    .corrected_fate(self.edition_rules(role).keeps_failed_keys)
                    .or(it.booked_fate())
                    .unwrap_or(fate),
                arguments: String::new(),
                count: 0,
            }
        };
        steps.into_iter().map(affected).collect()
    }
}

impl Displaced {
    /// Whether the pivot waits for its running attempt, to compensate a success.
    fn may_yet_succeed(&self) -> bool {
        self.standing == Standing::Pending && self.open.is_some() && self.call.has_compensation()
    }

    /// Whether no request may claim it, and nothing has to be undone.
    pub fn is_void(&self) -> bool {
        match self.call.kind() {
            _ if matches!(self.disposition, Some(Disposition::Supplied | Disposition::Undone)) => true,
            Kind::Wait => true,
            Kind::Timer | Kind::Callback => self.is_discarded,
            Kind::Child if self.repair.is_some_and(|it| it.validity == Validity::Wrong) => self.is_discarded,
            Kind::Child => self.is_discarded && self.child_status.is_some_and(|status| status != Status::Completed),
            Kind::Step if self.standing == Standing::Detached => false,
            Kind::Step => self.is_discarded && self.class() != Class::Reversible && !self.may_yet_succeed(),
        }
    }
}

impl Effects {
    /// Removes the calls that were made or answered past the line, and returns them by key.
    fn take_past(
        &mut self,
        cut: &Cut,
        (removed, open): (&[Event], &[Attempt]),
        unrecorded: u64,
    ) -> BTreeMap<String, Displaced> {
        let leftover = |call| Displaced { call, ..Displaced::default() };
        let requested = self.calls.extract_if(.., |_, call| call.position >= cut.to);
        let mut past: BTreeMap<_, _> = requested.map(|(key, call)| (key, leftover(*call))).collect();
        let ended = removed.iter().filter_map(Event::outcome).map(|outcome| (&outcome.attempt, Some(outcome)));
        for (attempt, outcome) in ended.chain(open.iter().map(|attempt| (attempt, None))) {
            // A role that no failure can roll back records no call for an idempotent step.
            let is_idempotent = outcome.is_some_and(|it| it.order > unrecorded);
            let implied =
                || Call { position: u64::MAX, ..Call::inferred(&attempt.name, &self.execution, is_idempotent) };
            let call = || leftover(self.calls.remove(attempt.step()).map_or_else(implied, |call| *call));
            let step = past.entry(attempt.step().to_owned()).or_insert_with(call);
            match outcome {
                Some(outcome) => step.outcomes = vec![outcome.clone()],
                None => step.open = Some(attempt.key.clone()),
            }
        }
        past
    }

    /// Adds the leftovers of the rollback with this number. Returns the points of their requests and outcomes.
    fn admit(
        &mut self,
        fresh: BTreeMap<String, Displaced>,
        cut: &Cut,
        removed: &[Event],
        number: u64,
    ) -> Vec<(u64, Point)> {
        let (mut steps, mut timers) = (BTreeMap::new(), BTreeMap::new());
        for (position, event) in (cut.to..).zip(removed) {
            match event {
                Event::Step(outcome) => _ = steps.insert(outcome.attempt.step(), position),
                Event::Fired(timer) => {
                    let id = timer.key.strip_suffix(STARTED_KEY).unwrap_or(&timer.key);
                    let status = timer.outcome.as_ref().map(|it| it.status).filter(|it| *it != Status::Queued);
                    timers.entry(id).or_insert((position, None)).1 = status;
                }
                Event::Received { .. } => self.withdrawn_questions += 1,
                _ => {}
            }
        }
        let round = fresh.keys().map(|key| round_of(key)).max().unwrap_or(0);
        let mut points = Vec::new();
        for (key, mut leftover) in fresh {
            let id = leftover.call.id(&key);
            let fired = timers.get(id.as_str());
            let answered = steps.get(key.as_str()).filter(|_| leftover.open.is_none()).or(fired.map(|it| &it.0));
            points.push((leftover.call.position.min(*answered.unwrap_or(&cut.from)), Point::Request(id.clone())));
            points.extend(answered.map(|position| (*position, Point::Outcome(id.clone()))));
            if leftover.call.is_child() {
                self.child_ids.insert(leftover.call.name.clone());
            }
            let child_status = fired.and_then(|it| it.1);
            leftover.standing.apply(Transition::Submit);
            self.displaced.insert(id, Displaced { key, cut: number, round, child_status, ..leftover });
        }
        self.forget_compensated();
        self.returned.take_if(|it| cut.undoes_return_at(it.progress.position));
        self.was_cut = true;
        points
    }

    /// Submits the role's leftovers to the next pivot. Step outcomes up to the `order` `inherited` are those of a fork's original.
    fn reconsider(&mut self, origin: Origin, inherited: u64) {
        for leftover in self.displaced.values_mut() {
            leftover.standing.apply(Transition::Submit);
            leftover.is_discarded |= origin.is_manual() && leftover.standing == Standing::Pending;
            let is_foreign = origin == Origin::Fork || leftover.outcomes.last().is_some_and(|it| it.order <= inherited);
            if let Detail::Step(step) = &mut leftover.call.detail
                && is_foreign
                && step.has_compensation
            {
                (step.has_compensation, step.is_idempotent, leftover.is_discarded) = (false, false, true);
            }
        }
    }
}

impl Cut {
    /// Whether a role that has returned at this position runs again.
    pub fn undoes_return_at(&self, position: u64) -> bool {
        self.to < position || matches!(self.reason, Reason::Requested { .. } | Reason::Repaired { .. })
    }
}
