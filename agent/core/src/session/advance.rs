//! Implements a session's main loop: runs its roles until none makes progress, commits due checkpoints, and returns when to run again.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::permits::Grant;
use rekindle_model::report::Release;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::ToWorker;

use super::{Output, Session, absence, attempts, external, inheritance, launch, relocation, reshaping, review, runner};
use crate::supervisor::checkpoints::{requests, stable_line};
use crate::supervisor::effects::{compensation, discrepancies, doubts, unrecorded, untaken};
use crate::supervisor::{Gate, Lifecycle, Role, Slot, Stores, branches, coded_roles, crashes, dependencies, rollback};

impl Session {
    /// Does everything that can be done now, and returns when to call it again if nothing else happens.
    pub(crate) fn advance(&mut self, now: EntryTime, out: &mut Vec<Output>) -> Option<EntryTime> {
        self.env.now = now;
        self.settle_dependencies();
        self.complete_outgoing_signals();
        // This comes before the roles, which may be waiting to request such a permit again.
        let expiry = if self.residence.is_closed() { None } else { self.settle_held_permits() };
        if self.residence.is_running() {
            // The second pass covers the instances that the first one launches.
            for _ in 0..=usize::from(self.residence.departure.is_some()) {
                self.residence.departure.iter_mut().for_each(|it| it.request_checkpoints(&mut self.slots, &self.env));
                self.run(out);
            }
            stable_line::commit_checkpoints(&mut self.slots, &self.env, &mut self.stores);
            requests::advance(&self.slots, &self.env, &mut self.stores);
            if !self.stores.checkpointer.needs.is_empty() {
                self.run(out);
                self.stores.checkpointer.needs.clear();
            }
            if self.residence.departure.is_none() {
                self.slots.iter_mut().for_each(|slot| relocation::complete(slot, &self.env, &mut self.stores));
            }
            absence::report(&self.slots, &self.env, &mut self.stores);
            self.residence.decide(&mut self.slots, &self.env, &mut self.stores);
        }
        if self.env.grants_attempts && !self.residence.is_closed() {
            attempts::grant(&mut self.slots, &self.env, &mut self.stores);
        }
        self.residence.abort(&mut self.slots, &self.env, &mut self.stores, out);
        for Slot { track, role, .. } in &mut self.slots {
            let Some(role) =
                role.as_mut().filter(|role| matches!(role.lifecycle, Lifecycle::Running | Lifecycle::Draining(_)))
            else {
                continue;
            };
            inheritance::send_marks(role, track, &self.stores.reporter, out);
            while let Some((mut header, body)) = role.instance.outbox.next_frame(&self.stores.reporter) {
                if let ToWorker::Run { request, early, remaining_ms, .. } = &mut header {
                    role.instance.note_start(*request, now);
                    // The frame may have waited for a commit.
                    *early = early.map(|_| self.env.real_time().0);
                    *remaining_ms = self.env.remaining_ms();
                }
                if !role.grants.is_suspended {
                    out.push(Output::Write(track.role, header, body));
                }
            }
        }
        attempts::confirm(&mut self.slots, &self.stores, out);
        let is_open = !self.residence.is_closed();
        let next_start = is_open.then(|| self.settle_permits()).flatten();
        out.extend(self.stores.reporter.take_streams().into_iter().map(Output::Stream));
        let mut report = self.stores.reporter.next(self.env.generation, now);
        // The roles of a repair's dry run have to see their claims, which wait until they are durable.
        let skipped = report.take_if(|_| self.stores.calls.state.is_rehearsal).map(|report| {
            self.stores.reporter.acknowledge(report.sequence);
            now
        });
        out.extend(report.map(Output::Report));
        let trial = self.trial.as_mut().and_then(|trial| trial.observe(&self.slots, &self.env));
        self.deadline().into_iter().chain(next_start).chain(expiry).chain(trial).chain(skipped).min()
    }

    /// Returns when to call it again.
    fn settle_held_permits(&mut self) -> Option<EntryTime> {
        let Stores { permits, reporter, .. } = &mut self.stores;
        let expiry = permits.settle_held(self.residence.has_stragglers, &self.env, reporter);
        self.residence.holds_permits = permits.has_held();
        expiry
    }

    /// Returns when to call it again.
    fn settle_permits(&mut self) -> Option<EntryTime> {
        let Stores { permits, reporter, .. } = &mut self.stores;
        let instance_of = |id: RoleId| {
            let role = self.slots[id.index()].role.as_ref()?;
            Some((&role.instance, matches!(role.lifecycle, Lifecycle::Draining(_) | Lifecycle::Aborting(_))))
        };
        let now = self.env.now;
        let next_start = permits.settle(instance_of, now, reporter);
        let keeps =
            |it: &Grant| self.slots.get_mut(it.role.index()).is_some_and(|slot| slot.keeps_permit(&it.attempt, now));
        permits.release_unused(keeps, reporter);
        next_start
    }

    fn settle_dependencies(&mut self) {
        // The roles of a session that is leaving are not down, and their failed steps count.
        if self.residence.is_running() {
            dependencies::observe(&mut self.slots);
        }
        for at in 0..self.slots.len() {
            for (header, body) in
                dependencies::settle(&mut self.slots[at], &self.env, &mut self.stores.reporter, &self.stores.channels)
            {
                self.forward(self.slots[at].track.role, header, body);
            }
        }
    }

    /// Advances the roles until none of them makes progress.
    fn run(&mut self, out: &mut Vec<Output>) {
        let state = |session: &Self| {
            let positions: u64 = session.slots.iter().map(|slot| slot.track.progress.position).sum();
            (positions + session.stores.calls.claims, session.env.stop.is_some(), session.compensation_turn())
        };
        let mut before = state(self);
        loop {
            rollback::advance(&mut self.slots, &self.env, &mut self.stores);
            if self.trial.is_none() {
                doubts::advance(&mut self.slots, &self.env, &mut self.stores);
            }
            compensation::advance(&mut self.slots, &self.env, &mut self.stores);
            discrepancies::await_members(&mut self.slots, &self.env, &mut self.stores.calls);
            before.2 = self.compensation_turn();
            reshaping::hold_instead_of_restarts(&mut self.slots, &self.env);
            launch::launch(&mut self.slots, &self.identity, self.trial.is_some(), &self.env, &self.stores, out);
            for at in 0..self.slots.len() {
                let slot = &mut self.slots[at];
                if slot.role.is_none() {
                    external::advance(slot, &self.env, &mut self.stores);
                    continue;
                }
                absence::replay(slot, &self.env, &mut self.stores);
                branches::advance(slot, &self.env, &mut self.stores);
                if slot.role.as_ref().is_some_and(|it| {
                    it.lifecycle == Lifecycle::Running && it.compensation.is_none() && !it.grants.is_suspended
                }) {
                    let id = slot.track.role;
                    let outcome = runner::advance(slot, &mut self.env, &mut self.stores, before.2)
                        .and_then(|()| review::watch(slot, &self.env, &mut self.stores));
                    match (outcome, &mut slot.role) {
                        (Ok(()), Some(role)) if role.lifecycle == Lifecycle::Finished => {
                            inheritance::send_marks(role, &slot.track, &self.stores.reporter, out);
                            out.push(Output::Ended(id));
                        }
                        (Ok(()), _) => relocation::restart_at_checkpoint(slot, &self.env, &mut self.stores),
                        (Err(violation), _) => self.reject(id, violation),
                    }
                }
            }
            absence::assess(&mut self.slots, &self.env, &self.stores);
            if let Some(reason) = self.stores.calls.pause.clone() {
                self.residence.release(Release::Paused { reason: truncated(reason), retry: None });
            } else if self.stores.calls.awaits_release() {
                self.residence.release(Release::Moved);
            }
            let has_moved = std::mem::replace(&mut before, state(self)) != before;
            let Session { slots, env, stores, trial, .. } = self;
            let is_settled = !has_moved
                && coded_roles(slots).all(|role| role.setback.is_none())
                && !unrecorded::conclude(slots, env, stores)
                && !stable_line::store_choices(slots, env, stores)
                && !discrepancies::resolve(slots, env, stores)
                && (trial.is_some() || !untaken::resolve(slots, env, stores))
                && !stable_line::release_awaited(slots, env, stores)
                && !external::skip_outvoted(slots, env, &mut stores.reporter, &mut stores.channels)
                && !reshaping::release_laggards(slots, env, stores)
                && !reshaping::suspend_stuck_drain(slots, env, &mut stores.reporter, &mut stores.channels)
                && !crashes::cut_starved_replays(slots, env, stores);
            if is_settled || !self.residence.is_running() {
                return;
            }
        }
    }

    /// Compensations start when every role has finished its own cleanup, and run one at a time, newest first.
    fn compensation_turn(&self) -> Option<u64> {
        self.env.stop.as_ref().filter(|_| !compensation::is_pending(&self.stores.calls))?;
        let mut unfinished = coded_roles(&self.slots).filter(|role| role.lifecycle != Lifecycle::Finished);
        unfinished.try_fold(0, |newest, role| Some(role.compensation_order()?.max(newest)))
    }

    fn deadline(&self) -> Option<EntryTime> {
        // A start that is overdue waits for a rollback's compensations.
        let is_open = matches!(compensation::gate(&self.slots, &self.stores.calls), Gate::Open);
        let served = coded_roles(&self.slots).filter(|role| !role.absence.is_unserved);
        let restarts = served.filter_map(Role::start_time).filter(|at| is_open || *at > self.env.now);
        let commit = self.stores.checkpointer.schedule.deadline().filter(|_| !self.stores.reporter.is_behind());
        // A held role produces no event that would trigger another check of its pending checkpoint, so that needs a deadline.
        let held = self.slots.iter().filter(|slot| slot.is_held() || slot.has_stopped());
        let checkpoints = held.filter_map(|slot| slot.candidate.as_ref()?.deadline(self.env.now));
        let evacuations = coded_roles(&self.slots).filter_map(|role| role.instance.evacuation_deadline());
        let reviews = coded_roles(&self.slots).flat_map(|Role { instance, .. }| {
            let standstill = instance.standstill.as_ref().map(|it| it.next_check);
            [instance.matcher.deadline, instance.matcher.hold_deadline(), standstill].into_iter().flatten()
        });
        let stops = coded_roles(&self.slots).flat_map(|Role { instance, .. }| {
            let edition = instance.edition_deadline.filter(|_| !instance.has_shown_edition);
            [
                instance.stop.deadline(instance.stopping_since),
                instance.abandoned_calls.deadline,
                instance.withdrawal_deadline,
                edition,
            ]
        });
        let own = restarts
            .chain(checkpoints)
            .chain(commit)
            .chain(self.stores.checkpointer.request_deadline().filter(|at| *at > self.env.now))
            .chain(coded_roles(&self.slots).filter_map(compensation::deadline))
            .chain(discrepancies::deadline(&self.slots, &self.env, &self.stores.calls))
            .chain(self.env.seeks_unrecorded.filter(|_| self.env.stop.is_some()))
            .chain(self.residence.drain_time(&self.env))
            .chain(self.residence.eviction_time(&self.slots, &self.env, &self.stores.calls))
            .chain(evacuations.chain(reviews).chain(stops.flatten()).filter(|at| *at > self.env.now))
            .min()
            .filter(|_| self.residence.is_running());
        let suspects = coded_roles(&self.slots).filter_map(|role| role.outage_state.deadline());
        let interruptions = coded_roles(&self.slots).filter_map(|role| role.instance.interruption_time());
        own.into_iter().chain(suspects).chain(interruptions).chain(self.stores.reporter.deadline()).min()
    }
}
