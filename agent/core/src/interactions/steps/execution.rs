//! Decides when a step that a role has requested may run, records its start, and tells the worker to run it. It also tracks the attempts
//! that have no outcome yet, so that the role's next instance knows which ones a crash has interrupted.

mod outcomes;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::{Call, Detail};
use rekindle_model::interactions::ledger::Supplied;
use rekindle_model::journal::{Attempt, StepOutcome, Verdict};
use rekindle_model::report::Record;
use rekindle_model::session::steps::Reruns;
use rekindle_model::shared::{Listed, Listing, Place};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::ToWorker;

use super::{outgoing_signals, pipelining};
use crate::interactions::instance::{Grant, Interest, Step, StepTag};
use crate::interactions::ledger::call_log::Admission;
use crate::interactions::ledger::describe;
use crate::interactions::stopping::abandonment;
use crate::interactions::{Action, CallLog, Cancel, Decoding, Instance, Permits};
use crate::journal::{Env, Reporter, Ticket, Track};

/// The state of a role's steps that outlives its instances.
#[derive(Debug, Default)]
pub(crate) struct StepLog {
    /// Attempts whose beginning is recorded and whose outcome is not.
    begun: Listing<OpenAttempt>,
    /// The keys of attempts whose process was killed because they outlasted their timeouts.
    pub(crate) timed_out: Vec<String>,
    /// The keys of attempts that were given up with their instance, because they delayed the stop.
    interrupted: Vec<String>,
    /// The ticket that covers the record of the last outcome that has to be durable before the role sees it.
    recorded: Ticket,
    pub(crate) reruns: Reruns,
}

/// An attempt that may run.
struct Admitted {
    at: Place,
    /// Its place among the open attempts, if it has begun before.
    begun: Option<Place>,
    /// These three are as in [`Admission::Run`].
    execution: String,
    key: Option<String>,
    was_open: bool,
    /// See [`CallLog::note_run`].
    was_called: bool,
    /// It is its instance's only request.
    is_alone: bool,
    supplied: Option<Supplied>,
}

#[derive(Debug)]
struct OpenAttempt {
    attempt: Attempt,
    /// False if no instance was ever told to run it.
    may_have_run: bool,
    /// An earlier instance began it.
    is_inherited: bool,
}

impl OpenAttempt {
    fn new(attempt: Attempt) -> Self {
        OpenAttempt { attempt, may_have_run: true, is_inherited: true }
    }
}

/// An attempt of an earlier instance that may have had its effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct InDoubt;

impl Listed for OpenAttempt {
    type Tag = InDoubt;

    fn key(&self) -> &str {
        &self.attempt.key
    }

    fn tags(&self) -> impl Iterator<Item = InDoubt> {
        (self.is_inherited && self.may_have_run).then_some(InDoubt).into_iter()
    }
}

impl StepLog {
    pub(crate) fn new(begun: Vec<Attempt>) -> Self {
        let begun = begun.into_iter().map(OpenAttempt::new).collect();
        StepLog { begun, ..StepLog::default() }
    }

    /// Drops the open attempts, because the runtime has ended the round in which they began.
    pub(crate) fn forget_open_attempts(
        &mut self,
        role: RoleId,
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        self.timed_out.clear();
        for OpenAttempt { attempt, .. } in
            std::mem::take(&mut self.begun).into_iter().filter(|begun| begun.may_have_run)
        {
            calls.suspect(role, &attempt, env, reporter);
            let name = attempt.name;
            let text =
                format!("step `{name}` was interrupted, and the role does not return to it; its outcome is unknown");
            reporter.log(role, "warning", text, env);
        }
    }

    /// The name of an attempt that may have had its effect, and that the instance has not asked for.
    pub(crate) fn unclaimed(&self, instance: &Instance) -> Option<&str> {
        let is_claimed = |begun: &OpenAttempt| instance.steps.with_key(&begun.attempt.key).next().is_some();
        let mut inherited = self.begun.tagged(InDoubt).map(|(_, begun)| begun);
        inherited.find(|begun| !is_claimed(begun)).map(|begun| begun.attempt.name.as_str())
    }

    /// Notes the running steps whose timeouts had passed at `due`. Returns the name of one.
    pub(crate) fn time_out(&mut self, instance: &Instance, due: EntryTime) -> Option<String> {
        let deadline = |step: &Step| Some(step.granted?.time.0.saturating_add(step.timeout_ms?));
        let overdue = || instance.steps.iter().filter(|step| deadline(step).is_some_and(|at| at <= due.0));
        self.timed_out.extend(overdue().map(|step| step.attempt.key.clone()));
        overdue().next().map(|step| step.attempt.name.clone())
    }

    /// Removes the open attempts, which a rollback has displaced. Returns each with whether it may have run.
    pub(crate) fn take_open_attempts(&mut self) -> Vec<(Attempt, bool)> {
        self.timed_out.clear();
        std::mem::take(&mut self.begun).into_iter().map(|begun| (begun.attempt, begun.may_have_run)).collect()
    }

    /// The attempt as logs and the timeline show it, if it follows runs that the journal no longer has.
    fn renumbered(&self, role: RoleId, attempt: &Attempt) -> Option<Attempt> {
        let number = self.reruns.true_number(role, attempt);
        (number != attempt.number).then(|| Attempt {
            key: format!("{}/{number}", attempt.step()),
            name: attempt.name.clone(),
            number,
        })
    }

    pub(crate) fn has_begun(&self, step: &str) -> bool {
        self.begun.iter().any(|begun| begun.attempt.step() == step)
    }

    pub(crate) fn open_attempts(&self) -> Vec<Attempt> {
        self.begun.iter().map(|begun| begun.attempt.clone()).collect()
    }

    pub(crate) fn has_open_attempts(&self) -> bool {
        !self.begun.is_empty()
    }

    pub(crate) fn is_open(&self, key: &str) -> bool {
        self.place_of(key).is_some()
    }

    fn place_of(&self, key: &str) -> Option<Place> {
        self.begun.with_key(key).next().map(|(at, _)| at)
    }

    /// Grants the requested steps. Of compensations, only the one with this `order` may run.
    pub(crate) fn grant(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
        permits: &mut Permits,
        turn: Option<u64>,
    ) {
        let first = instance.steps.find(StepTag::Waiting).or_else(|| calls.dequeue(track.role, &mut instance.steps));
        let Some(mut cursor) = first else { return };
        // An attempt that was interrupted by a crash is resolved even in a stopping session: it may need to be compensated.
        let awaits_cancel = env.stop.is_some() && !instance.knows_stop();
        let is_settling = instance.is_settling(env);
        // The role may be asking for the interrupted step under another key, which would repeat its effect.
        let awaits_claim = env.stop.is_none() && self.unclaimed(instance).is_some();
        let is_alone = instance.pending() == 1;
        // A claim needs no permit.
        let may_claim = calls.state.leftovers().next().is_some()
            || calls.state.effects_of(track.role).is_some_and(|it| !it.supplied.is_empty());
        let mut requests = permits.begin_pass(track.role, &mut instance.steps, may_claim);
        while let Some(at) = instance
            .steps
            .next_tagged(StepTag::InReach, &mut cursor)
            .or_else(|| calls.dequeue(track.role, &mut instance.steps))
            .or_else(|| requests.recall(instance))
        {
            if !may_claim && !permits.is_ready(track.role, &instance.steps[at]) && requests.defer(instance, at) {
                continue;
            }
            let step = &instance.steps[at];
            // A wide fan-out is not scanned again for each place.
            if !may_claim && !track.is_exposed && instance.places.wanted > 0 && step.limited.is_none() {
                instance.places.wanted = instance.steps.len() - instance.steps.tagged(StepTag::Granted).count();
                return;
            }
            let begun = self.place_of(&step.attempt.key);
            let has_to_wait = begun.is_none() && (awaits_cancel || awaits_claim || step.is_preempted);
            // Before `cancel`, a role compensates only what no caller has received.
            let awaits_turn =
                step.compensates.is_some() && step.compensates != turn && instance.cancel != Cancel::NotSent;
            if awaits_turn || has_to_wait {
                continue;
            }
            let is_new = match step.interest {
                Interest::Awaited => begun.is_none() && (step.attempt.number == 1 || step.follows_abandoned),
                _ => step.follows_abandoned && !self.may_have_run(track.role, &step.attempt, calls),
            };
            if is_settling && is_new && (env.stop.is_some() || !step.is_readonly()) {
                instance.await_settlement(env);
                continue;
            }
            let is_first_run = begun.is_none() && !self.reruns.has_step(step.attempt.step());
            if let Some(outcome) = is_first_run.then(|| calls.spent_retry(track, &step.attempt)).flatten() {
                let step = instance.steps.remove(at);
                self.reuse((track, instance), reporter, calls, &step, (outcome, None));
                continue;
            }
            let role = track.role;
            let supplied = calls.state.supplied(role, step.attempt.step(), step.signature()).cloned();
            // The permit comes first, so that no place is held by a step that waits.
            let acquire = |step: &mut Step, reporter: &mut Reporter| {
                if supplied.is_some() {
                    return instance.places.take();
                }
                if step.post.is_some() {
                    return true;
                }
                (!permits.is_ready(role, step) || instance.places.take())
                    && permits.acquire(role, step, &mut requests, env, reporter)
            };
            let was_called = calls.call(role, step.attempt.step()).is_some_and(Call::stands_for_start)
                || (env.seeks_unrecorded.is_some() && !track.is_exposed && step.outruns_its_call());
            instance.has_acted = true;
            let mut step = instance.steps.get_mut(at);
            let (execution, key, was_open) =
                match calls.admit_step((track, &mut instance.contests), &mut step, env, reporter, acquire) {
                    Admission::Run { execution, key, was_open } => (execution, key, was_open),
                    Admission::Later => continue,
                    Admission::Blocked => return,
                    Admission::Answer(outcome, change) => {
                        drop(step);
                        let step = instance.steps.remove(at);
                        let has_succeeded = outcome.verdict == Verdict::Ok;
                        self.reuse((track, instance), reporter, calls, &step, (*outcome, change.map(|it| *it)));
                        if has_succeeded {
                            abandonment::note_success((track, instance), step.attempt.step(), env, reporter, calls);
                        }
                        continue;
                    }
                };
            drop(step);
            let admitted = Admitted { at, begun, execution, key, was_open, was_called, is_alone, supplied };
            self.start((&*track, &mut *instance), env, reporter, calls, admitted);
        }
    }

    /// Records the start of an attempt, and queues its `run` frame.
    fn start(
        &mut self,
        (track, instance): (&Track, &mut Instance),
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
        Admitted { at, begun, execution, key, was_open, was_called, is_alone, supplied }: Admitted,
    ) {
        let (role, mut step) = (track.role, instance.steps.get_mut(at));
        let renumbered = self.renumbered(role, &step.attempt);
        let reruns = renumbered.as_ref().map_or(0, |shown| shown.number - step.attempt.number);
        calls.note_run(role, &step.attempt, was_called && reruns == 0, env, reporter);
        reporter.timeline.step_started(
            track,
            renumbered.as_ref().unwrap_or(&step.attempt),
            &step.shown,
            env.real_time(),
        );
        if supplied.is_some() {
            reporter.timeline.result_supplied(track, step.attempt.step(), env.real_time());
            calls.findings.decoding = Decoding::Running;
        }
        let (unknown, ticket) = match begun {
            Some(begun) => (std::mem::replace(&mut self.begun.get_mut(begun).may_have_run, true), reporter.flush()),
            // A rollback has to know of every step that may have run.
            None if step.begin || track.is_exposed || supplied.is_some() || step.post.is_some() => {
                self.begun.push(OpenAttempt { is_inherited: false, ..OpenAttempt::new(step.attempt.clone()) });
                let record = Record::Begin { role: track.role, attempt: step.attempt.clone() };
                (was_open, reporter.push_now(record))
            }
            None if pipelining::starts_early(track, &step, env) => {
                // A slow read may have no outcome to travel with. Without its request, a replay could take a patch in its place.
                if step.signature().is_some() {
                    reporter.flush_shortly(env.now);
                }
                (false, reporter.flush_cuts())
            }
            None => (false, store_request(&step, env, reporter)),
        };
        step.granted = Some(Grant { unknown, time: env.now });
        if let Some(mut post) = step.post.take().filter(|_| supplied.is_none()) {
            outgoing_signals::send(
                &mut post,
                (key.as_deref().unwrap_or(step.attempt.step()), &execution),
                track,
                env,
                reporter,
            );
            (step.post, step.started) = (Some(post), Some(env.now));
            return;
        }
        let timed_out = supplied.is_some() || self.timed_out.contains(&step.attempt.key);
        let is_on_trial = supplied.as_ref().is_some_and(|it| it.cut.is_none());
        let allows_early = is_alone && supplied.is_none() && pipelining::needs_no_result(track, &step, env, reporter);
        instance.early_request = allows_early.then_some(step.request);
        let run = ToWorker::Run {
            request: step.request,
            unknown,
            lookup: (unknown || instance.unknown_steps.contains(step.attempt.step())) && !step.is_idempotent(),
            timed_out,
            reruns,
            execution,
            key,
            assigned: step.assigned.clone(),
            tenure: None,
            early: allows_early.then(|| env.real_time().0),
            supplied: supplied.map(|it| it.json),
            remaining_ms: None,
            heartbeat: calls.call(role, step.attempt.step()).and_then(Call::progress).map(str::to_owned),
        };
        if is_on_trial {
            // Nothing becomes durable in a trial, so the frames of other steps never leave.
            instance.outbox.write_ahead(0, run);
        } else {
            instance.outbox.write_after(ticket, run, bytes::Bytes::new());
        }
    }

    /// Whether an earlier instance may have started the attempt.
    pub(crate) fn may_have_run(&self, role: RoleId, attempt: &Attempt, calls: &CallLog) -> bool {
        let records_no_start = attempt.number == 1 && !self.reruns.has_step(attempt.step());
        self.is_open(&attempt.key)
            || (records_no_start && calls.call(role, attempt.step()).is_some_and(Call::stands_for_start))
    }

    /// Ends the unwanted attempts that [`StepLog::grant`] has not started. An SDK whose caller still waits requests the next attempt.
    pub(crate) fn refuse_unwanted(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        if env.stop.is_some() && !instance.knows_stop() {
            return;
        }
        let mut cursor = Place::default();
        while let Some(at) = instance.steps.next_tagged(StepTag::Unwanted, &mut cursor) {
            let attempt = &instance.steps[at].attempt;
            let was_interrupted = self.was_interrupted(attempt);
            if !was_interrupted && self.may_have_run(track.role, attempt, calls) {
                continue;
            }
            let step = instance.steps.remove(at);
            instance.contests.remove(step.attempt.step());
            calls.ensure_call(track, &step, reporter);
            let (verdict, error) = if was_interrupted {
                calls.suspect(track.role, &step.attempt, env, reporter);
                (Verdict::Unknown, "it was interrupted because the session is stopping")
            } else {
                (Verdict::Error, "it was cancelled before it could run")
            };
            if env.stop.is_some() && !was_interrupted && !step.is_readonly() {
                abandonment::name_preempted((track, instance), &step.attempt.name, reporter);
            }
            let (attempt, value, time) = (step.attempt.clone(), Payload::default(), env.real_time());
            let outcome = StepOutcome { attempt, verdict, value, error: error.to_owned(), order: 0, time };
            self.reuse((track, instance), reporter, calls, &step, (outcome, None));
        }
    }

    /// Whether the attempt was given up with an earlier instance.
    pub(crate) fn was_interrupted(&self, attempt: &Attempt) -> bool {
        self.interrupted.contains(&attempt.key)
    }

    /// Records the outcome of the marker that the instance has just requested. If the marker had to run first, an answer could precede it in
    /// the journal, although the role got that answer later.
    pub(crate) fn mark(
        &mut self,
        (track, instance): (&mut Track, &mut Instance),
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        let is_next = track.recorded().is_none()
            && !track.was_ended()
            && !instance.held
            && instance
                .actions
                .iter()
                .all(|it| matches!(it, Action::Log { .. } | Action::Draw(_) | Action::Reading(_)));
        let last = instance.steps.last_place().filter(|at| is_next && !self.is_open(&instance.steps[*at].attempt.key));
        let Some(step) = last.map(|at| instance.steps.remove(at)) else { return };
        let mut call = describe::step(track, &step, calls.execution(track.role));
        if let Detail::Step(marker) = &mut call.detail {
            marker.is_readonly = true;
        }
        calls.record(track.role, step.attempt.step(), call, reporter);
        let (attempt, value, error) = (step.attempt.clone(), Payload::default(), String::new());
        let outcome = StepOutcome { attempt, verdict: Verdict::Ok, value, error, order: 0, time: env.real_time() };
        self.reuse((track, instance), reporter, calls, &step, (outcome, None));
    }

    /// Gives the first optional step an empty result, which is not recorded. Returns whether there was one.
    pub(crate) fn skip_optional(&self, track: &mut Track, instance: &mut Instance) -> bool {
        let is_optional = |step: &Step| step.call.as_ref().is_some_and(|call| call.optional && call.readonly);
        let at = instance.steps.tagged(StepTag::Waiting).find(|(_, step)| is_optional(step)).map(|(at, _)| at);
        let Some(step) = at.filter(|_| instance.is_idle()).map(|at| instance.steps.remove(at)) else { return false };
        let (attempt, value, error) = (step.attempt.clone(), Payload::default(), String::new());
        let outcome = StepOutcome { attempt, verdict: Verdict::Ok, value, error, order: 0, time: track.progress.now };
        self.answer(track, instance, &step, outcome);
        true
    }

    /// Gives up the running steps. The stop reaches the next instance where it requests them.
    pub(crate) fn interrupt(
        &mut self,
        track: &Track,
        instance: &Instance,
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        let role = track.role;
        self.abandon(role, instance, env, reporter);
        for step @ Step { attempt, .. } in instance.steps.iter().filter(|step| step.granted.is_some()) {
            if !instance.is_rolled_back && !step.begin && !track.is_exposed && !self.is_open(&attempt.key) {
                calls.ensure_call(track, step, reporter);
                reporter.push(Record::Begin { role, attempt: attempt.clone() });
            }
            self.begun.remove_key(&attempt.key, |_| true);
            self.interrupted.push(attempt.key.clone());
            let name = &attempt.name;
            let text = format!("step `{name}` was interrupted because the session is stopping; its outcome is unknown");
            reporter.log(role, "warning", text, env);
        }
    }

    /// Removes a running step that has ended without an outcome.
    pub(crate) fn give_up(
        &mut self,
        (role, instance): (RoleId, &mut Instance),
        request: u64,
        never_ran: bool,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let Some(step) = instance.steps.find(StepTag::Request(request)).map(|at| instance.steps.remove(at)) else {
            return;
        };
        if step.streamed > 0 {
            reporter.stream(role, &step.attempt.key, 0, None, env);
        }
        if never_ran {
            self.begun.remove_key(&step.attempt.key, |_| true);
        } else if let Some(at) = self.place_of(&step.attempt.key) {
            self.begun.get_mut(at).is_inherited = true;
        }
    }

    /// Cleans up after the steps that were running when the instance ended.
    pub(crate) fn abandon(&mut self, role: RoleId, instance: &Instance, env: &Env, reporter: &mut Reporter) {
        for step in &instance.steps {
            let Some(Grant { unknown, .. }) = step.granted else { continue };
            if step.streamed > 0 {
                reporter.stream(role, &step.attempt.key, 0, None, env);
            }
            if let Some(at) = self.place_of(&step.attempt.key) {
                let mut begun = self.begun.get_mut(at);
                begun.is_inherited = true;
                begun.may_have_run = unknown || !instance.outbox.withholds_run(step.request);
            }
        }
    }
}

/// Reports the request of a step that records no start. Returns the ticket for which the step waits.
fn store_request(step: &Step, env: &Env, reporter: &mut Reporter) -> Ticket {
    let has_effect = step.call.as_ref().is_some_and(|it| !it.readonly);
    match step.signature().filter(|_| step.attempt.number == 1) {
        Some(_) if has_effect && !step.outruns_its_call() && !Mutant::EffectOutrunsRequest.is_injected() => {
            reporter.mark_choice();
        }
        Some(_) => reporter.flush_shortly(env.now),
        None => {}
    }
    reporter.flush_choices()
}
