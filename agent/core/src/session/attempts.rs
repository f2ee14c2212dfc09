//! Keeps a role's running steps alive when its attached worker loses the connection, or the session loses its agent.
//!
//! The instance that requested them never continues. It stays *suspended* with its running steps, so cancellations and rollbacks wait for
//! those as usual. Then the role replays.

use rekindle_model::interactions::grants::{Delay, Destination, GrantChange, Stage, StepGrant, Work};
use rekindle_model::journal::{Attempt, Event, Verdict};
use rekindle_model::rollback::Change;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, Restart, RestartKind};
use rekindle_wire::grants::{Reclaimed, Tenure};

use super::Output;
use crate::interactions::steps::grants::{self, Holder};
use crate::interactions::{Arrival, Cancel, StepTag};
use crate::journal::{Env, Track};
use crate::supervisor::{Compensation, Duty, Gate, Lifecycle, NEVER, Role, Slot, Stores};

/// What a process may still be doing for an instance.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    pub(crate) attempts: Vec<Reclaimed>,
    /// How long after the last contact the role may continue elsewhere.
    pub(crate) delay_ms: u64,
}

pub(crate) struct Attempts<'a> {
    role: &'a mut Role,
    track: &'a mut Track,
    incarnation: u64,
    env: &'a Env,
    stores: &'a mut Stores,
}

impl<'a> Attempts<'a> {
    pub(super) fn of(slot: &'a mut Slot, env: &'a Env, stores: &'a mut Stores) -> Option<Self> {
        let role = slot.role.as_mut().filter(|_| env.grants_attempts)?;
        Some(Attempts { role, track: &mut slot.track, incarnation: slot.incarnation, env, stores })
    }

    /// Notes the process of a new instance, which takes over from the earlier ones.
    pub(crate) fn place(&mut self, holder: Option<Holder>) {
        self.release();
        let grants = &mut self.role.grants;
        grants.holder = holder;
        grants.end_earlier(|grant| !grant.outlasts_takeover(), self.env, &mut self.stores.reporter);
        grants.advance(Stage::TakenOver, |_| true, self.env, &mut self.stores.reporter);
    }

    /// Gives a grant to each new `run` frame. An attempt whose repeat is harmful waits until its grant is durable.
    fn grant(&mut self) {
        let Some(lease_ms) = self.role.grants.holder.as_ref().map(|holder| holder.lease_ms) else { return };
        if self.role.lifecycle == Lifecycle::Finished {
            return self.release();
        }
        for (at, request, unknown) in self.role.instance.outbox.ungranted_runs() {
            let Some(grant) = self.describe(request, unknown) else { continue };
            if !unknown && matches!(grant.work, Work::Step { .. }) {
                self.note_repeat(&grant.attempt);
            }
            let (delay, reporter) = (grant.delay, &mut self.stores.reporter);
            let has_deadline = lease_ms > 0 && !Mutant::GrantWithoutDeadline.is_injected();
            let takeover_ms = has_deadline.then(|| delay_ms(delay, lease_ms, self.env).max(lease_ms));
            let grant = self.role.grants.give(grant, self.env, reporter);
            let ticket = if delay == Delay::Takeover { reporter.flush() } else { <_>::default() };
            self.role.instance.outbox.grant_run(at, ticket, Tenure { grant, takeover_ms });
        }
    }

    fn describe(&self, request: u64, follows_doubt: bool) -> Option<StepGrant> {
        let Role { instance, compensation, grants, .. } = &*self.role;
        let holder = grants.holder.as_ref()?;
        let (attempt, (work, delay)) = match compensation.as_deref() {
            Some(compensation) => (attempt_of(&compensation.duty), (work_of(compensation), Delay::Takeover)),
            None => instance.step(request).map(|step| (step.attempt.clone(), grants::classify(step, self.env)))?,
        };
        Some(StepGrant {
            role: self.track.role,
            process: holder.process.clone(),
            incarnation: self.incarnation,
            request,
            attempt,
            work,
            delay: if holder.lease_ms == 0 { Delay::None } else { delay },
            follows_doubt,
            destination: if instance.is_rolled_back { Destination::Leftover } else { Destination::Journal },
            stage: Stage::Held,
        })
    }

    /// Tells which grants are for the same step as an attempt, which may have had another key before a rollback.
    fn same_step<'b>(&self, attempt: &'b Attempt) -> impl Fn(&StepGrant) -> bool + use<'b> {
        let origin = self.stores.calls.call(self.track.role, attempt.step()).and_then(|call| call.origin.clone());
        move |grant| {
            let key = grant.attempt.step();
            grant.attempt.name == attempt.name && (key == attempt.step() || origin.as_deref() == Some(key))
        }
    }

    fn note_repeat(&mut self, attempt: &Attempt) {
        let is_same = self.same_step(attempt);
        self.role.grants.advance(Stage::Repeated, is_same, self.env, &mut self.stores.reporter);
    }

    /// Handles a frame that concerns only a grant. Returns false for any other.
    pub(super) fn accept(&mut self, header: &FromWorker) -> bool {
        let held = |request| self.role.grants.held.get(&request).map(|(_, grant)| grant);
        match *header {
            FromWorker::Unfinished { request, started } => self.give_up(request, started),
            FromWorker::Complete { request, outcome: Verdict::Error | Verdict::Unknown, .. }
                if held(request).is_some_and(|grant| grant.stage >= Stage::TakenOver) =>
            {
                self.give_up(request, true);
            }
            FromWorker::Repeating { request } => {
                if let Some(attempt) = held(request).map(|grant| grant.attempt.clone()) {
                    self.note_repeat(&attempt);
                }
            }
            FromWorker::Skipped { request, next } => {
                if let Some(at) = self.role.instance.steps.find(StepTag::Request(request)) {
                    self.role.instance.steps.get_mut(at).streamed = next.min(u64::MAX / 2);
                }
            }
            _ => return false,
        }
        true
    }

    /// Ends the grant of an attempt whose outcome has just been recorded.
    pub(super) fn complete(&mut self, request: u64, verdict: Verdict) {
        let Some((id, grant)) = self.role.grants.held.remove(&request) else { return };
        if verdict == Verdict::Ok && grant.follows_doubt {
            // A lookup has found the effect of the attempt that was taken over.
            let is_same = self.same_step(&grant.attempt);
            let is_found = |earlier: &StepGrant| earlier.stage == Stage::TakenOver && is_same(earlier);
            self.role.grants.end_earlier(is_found, self.env, &mut self.stores.reporter);
        }
        self.role.grants.end((id, grant), GrantChange::End, self.env, &mut self.stores.reporter);
        // An adopted instance has not replayed the events before this outcome.
        if self.role.grants.is_suspended && self.track.recorded().is_some() {
            self.track.rewind();
        }
    }

    /// Ends an attempt that has no outcome. The role's next instance requests it again.
    fn give_up(&mut self, request: u64, has_started: bool) {
        let Role { instance, steps, grants, .. } = &mut *self.role;
        let Some((id, grant)) = grants.held.remove(&request) else { return };
        let Stores { reporter, calls, .. } = &mut *self.stores;
        let is_certain = !has_started && !grant.follows_doubt && grant.stage < Stage::TakenOver;
        let never_ran = is_certain && instance.step(request).is_some() && !Mutant::UnstartedStaysInDoubt.is_injected();
        steps.give_up((grant.role, instance), request, never_ran, self.env, reporter);
        if never_ran
            && instance.is_rolled_back
            && grant.attempt.number == 1
            && let Some((key, _)) =
                calls.last_displaced(grant.role, grant.attempt.step()).filter(|it| it.1.open.is_some())
        {
            calls.change(Change::Forget { role: grant.role, key: key.clone() }, reporter);
        }
        grants.end((id, grant), if never_ran { GrantChange::Void } else { GrantChange::End }, self.env, reporter);
        if !grants.is_suspended {
            self.restart("its worker has interrupted a step");
        }
    }

    /// Handles the return of a suspended instance's process.
    pub(crate) fn reclaim(&mut self) {
        self.role.grants.renew(self.env, &mut self.stores.reporter);
        self.restart("its worker has reconnected");
    }

    /// Replaces the instance once its attempts have ended. That is no failure of the role.
    fn restart(&mut self, cause: &str) {
        if self.role.lifecycle == Lifecycle::Running {
            self.stores.reporter.log(self.track.role, "info", format!("restarts: {cause}"), self.env);
            self.role.restart = Some(Restart::new(RestartKind::Rejuvenation, cause));
            let has_ended = (self.track.was_ended() || self.track.is_retired()) && self.env.stop.is_none();
            self.role.restart_at(if has_ended { NEVER } else { self.env.now });
        }
    }

    /// Stops answering an instance whose connection has ended.
    pub(super) fn suspend(&mut self) {
        self.role.grants.is_suspended = true;
        self.role.instance.contests.clear();
        self.role.instance.places = <_>::default();
        for request in std::mem::take(&mut self.role.instance.outbox).into_runs() {
            self.give_up(request, false);
        }
    }

    /// Keeps the grants of an instance whose process has been silent for too long, in case it returns.
    pub(crate) fn lapse(&mut self) {
        let grants = &mut self.role.grants;
        grants.earlier.extend(std::mem::take(&mut grants.held).into_values());
        grants.advance(Stage::Lapsed, |_| true, self.env, &mut self.stores.reporter);
    }

    /// Ends the grants of an instance that no longer exists.
    pub(super) fn release(&mut self) {
        let grants = &mut self.role.grants;
        (grants.holder, grants.is_suspended) = (None, false);
        for entry in std::mem::take(&mut grants.held).into_values() {
            grants.end(entry, GrantChange::End, self.env, &mut self.stores.reporter);
        }
    }

    /// Whether the outcome of an earlier instance's attempt would still count.
    fn is_awaited(&self, grant: &StepGrant, gate: &Gate) -> bool {
        let is_open =
            || !self.track.events().iter().filter_map(Event::outcome).any(|it| it.attempt.key == grant.attempt.key);
        match (grant.stage, &grant.work, grant.destination) {
            (Stage::Repeated, ..) => false,
            (Stage::Lapsed, ..) if Mutant::LapsedOutcomeDropped.is_injected() => false,
            (_, Work::Settle(_) | Work::Undo(_), _) => {
                matches!(gate, Gate::Only(role, next) if *role == grant.role && work_of(next) == grant.work)
            }
            // A checkpoint deletes the call together with its outcome.
            (Stage::TakenOver, _, Destination::Journal) => {
                self.stores.calls.call(grant.role, grant.attempt.step()).is_some() && is_open()
            }
            (_, _, Destination::Journal) => is_open(),
            (stage, _, Destination::Leftover) => stage <= Stage::Lapsed,
            (stage, _, Destination::Nowhere) => stage == Stage::Held,
        }
    }

    /// Whether this process holds an attempt that no other instance has taken over.
    pub(crate) fn has_lapsed_in(&self, process: &str) -> bool {
        self.role.grants.earlier.values().any(|grant| grant.stage == Stage::Lapsed && grant.process == process)
    }

    /// Rebuilds a suspended instance from the awaited grants, ahead of the role's next one. Returns its process.
    pub(super) fn adopt(&mut self, gate: &Gate) -> Option<String> {
        let Lifecycle::Absent(next_start) = self.role.lifecycle else { return None };
        let earlier = self.role.grants.earlier.iter();
        let awaited: Vec<_> = earlier.filter(|(_, grant)| self.is_awaited(grant, gate)).collect();
        let last = awaited.iter().map(|(_, grant)| *grant).min_by_key(|grant| grant.stage).cloned();
        let instance_of = |grant: &StepGrant| (grant.stage, grant.incarnation, grant.process.clone());
        let is_its = |grant| last.as_ref().map(instance_of) == Some(instance_of(grant));
        let ids: Vec<_> = awaited.into_iter().filter(|(_, grant)| is_its(grant)).map(|(id, _)| id.clone()).collect();
        let Role { instance, grants, .. } = &mut *self.role;
        for (id, grant) in ids.iter().filter_map(|id| grants.earlier.remove_entry(id)) {
            if grant.destination != Destination::Nowhere {
                let call = self.stores.calls.call(grant.role, grant.attempt.step());
                grants::restore_step(instance, &grant, call, self.env);
            }
            grants.held.insert(grant.request, (id, grant));
        }
        grants.end_earlier(|grant| grant.stage == Stage::Held, self.env, &mut self.stores.reporter);
        let last = last?;
        grants.is_suspended = true;
        instance.is_rolled_back = last.destination == Destination::Leftover;
        instance.is_abandoned = last.destination == Destination::Nowhere;
        if self.track.events().contains(&Event::Cancelled) {
            instance.cancel = Cancel::Confirmed;
        } else if self.track.events().iter().any(Event::is_stop) {
            instance.stop = Arrival::Confirmed;
        }
        if let (Gate::Only(_, compensation), true) = (gate, grants.has_duty()) {
            self.role.compensation = Some(compensation.clone());
        }
        self.role.lifecycle = Lifecycle::Draining(next_start);
        Some(last.process)
    }
}

/// See [`Attempts::grant`].
pub(super) fn grant(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    for slot in slots {
        if let Some(mut attempts) = Attempts::of(slot, env, stores) {
            attempts.grant();
        }
    }
}

/// Tells the workers which attempts they may delete.
pub(super) fn confirm(slots: &mut [Slot], stores: &Stores, out: &mut Vec<Output>) {
    for role in slots.iter_mut().filter_map(|slot| slot.role.as_mut()) {
        while let Some((process, grant)) = role.grants.next_recorded(&stores.reporter) {
            out.push(Output::Recorded { process, grant });
        }
    }
}

/// `None` if the instance ends with its connection. A new agent passes a lease of 0, because the leader has already waited for one.
pub(super) fn holdings(slot: &Slot, lease_ms: u64, env: &Env) -> Option<Holdings> {
    let Role { instance, grants, .. } =
        slot.role.as_ref().filter(|it| it.grants.holder.is_some() || it.grants.is_suspended)?;
    let streamed = |request| {
        instance.step(request).filter(|_| !Mutant::StreamResentWhole.is_injected()).map_or(0, |it| it.streamed)
    };
    let attempts = grants.held.iter().map(|(&request, (id, _))| Reclaimed {
        grant: id.clone(),
        request,
        streamed: streamed(request),
    });
    let delays = grants
        .held
        .values()
        .filter(|(_, grant)| lease_ms > 0 || grant.stage == Stage::Held)
        .map(|(_, grant)| grant.delay);
    let delay = delays.chain(slot.track.is_nondeterministic().then_some(Delay::Lease)).max().unwrap_or_default();
    let delay = if Mutant::TakeoverAfterLease.is_injected() { delay.min(Delay::Lease) } else { delay };
    Some(Holdings { attempts: attempts.collect(), delay_ms: delay_ms(delay, lease_ms, env) })
}

fn delay_ms(delay: Delay, lease_ms: u64, env: &Env) -> u64 {
    match delay {
        Delay::None => 0,
        Delay::Lease => lease_ms,
        Delay::Takeover => env.spec.takeover_ms().max(lease_ms),
    }
}

fn work_of(compensation: &Compensation) -> Work {
    match compensation.duty {
        Duty::Settle(_) => Work::Settle(compensation.key.clone()),
        Duty::Undo(_) => Work::Undo(compensation.key.clone()),
    }
}

fn attempt_of(duty: &Duty) -> Attempt {
    match duty {
        Duty::Settle(step) => {
            Attempt { key: format!("{}/{}", step.key, step.attempt), name: step.name.clone(), number: step.attempt }
        }
        Duty::Undo(outcome) => outcome.attempt.clone(),
    }
}
