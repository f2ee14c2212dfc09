//! A role that runs code: its lifecycle across instances, which all share one journal.

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Attempt, Failures, Record, StepOutcome};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::rollback::Policy;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{CREDIT_BYTES, FromWorker, Restart, ToWorker, credit_cost};

use super::checkpoints::Candidate;
use super::compensation::Compensation;
use super::context::{CheckpointDemand, Context};
use super::instance::{Action, Cancel, FailedStep, Instance, Sleep};
use super::rollback::Setback;
use super::runner::{RunOutcome, Runner, Violation};
use super::steps::StepLog;
use super::track::Track;
use super::{calls, receives, requests, signals};

/// A checkpoint is requested after this many events, bytes of messages, or milliseconds.
const CHECKPOINT_EVENTS: usize = 2_048;
const CHECKPOINT_BYTES: usize = 32 << 20;
const CHECKPOINT_INTERVAL_MS: u64 = 1_000;
/// Large checkpoints are requested less often, so that saving them does not take most of the session's time.
pub(super) const CHECKPOINT_BYTES_PER_MS: usize = 50_000;
/// The first restart is immediate; the pause before later ones doubles from here.
const INITIAL_BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 30_000;
/// The maximum number of times that a waiting checkpoint is replaced because a sender is about to take a later one.
const MAX_CHECKPOINT_REPLACEMENTS: u8 = 2;
/// The start time of a dormant role: an on-demand role before its first message, or one that has failed after its end.
pub(super) const NEVER: EntryTime = EntryTime(u64::MAX);

#[derive(Debug)]
pub(super) struct Role {
    pub(super) lifecycle: Lifecycle,
    pub(super) instance: Instance,
    /// The roles that it relies on.
    pub(super) providers: Vec<RoleId>,
    /// Why its next instance starts, if that is a restart.
    pub(super) restart: Option<Restart>,
    /// The position at which it was last held between two instances.
    pub(super) held_at: Option<u64>,
    /// The session was evicted while the role waited, and the role has made no progress since, so its log lines are duplicates.
    pub(super) repeats_logs: bool,
    /// Whether an instance has run since the journal was last truncated to a checkpoint.
    pub(super) has_run: bool,
    pub(super) setback: Option<Setback>,
    /// See [`Instance::retracts_stream`].
    pub(super) retracts_stream: bool,
    /// The number of consecutive failed attempts to compensate a step after a rollback.
    pub(super) failed_compensations: u32,
    steps: StepLog,
    pub(super) failures: Failures,
    /// The position of its last exception, and the failed steps that may have caused it.
    blamed: (u64, Vec<FailedStep>),
    checkpoint_at: EntryTime,
    checkpoint_interval_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifecycle {
    /// The next instance starts at this time.
    Absent(EntryTime),
    Running,
    /// The instance is aborted once its running steps have ended. The next one starts at this time.
    Draining(EntryTime),
    Aborting(EntryTime),
    Finished,
}

/// The start time of the next attempt after this many failures.
pub(super) fn backoff(failures: u32, now: EntryTime) -> EntryTime {
    let pause = failures.checked_sub(2).map_or(0, |doublings| INITIAL_BACKOFF_MS << doublings.min(16));
    EntryTime(now.0 + pause.min(MAX_BACKOFF_MS))
}

fn next_checkpoint(interval_ms: Option<u64>, now: EntryTime) -> EntryTime {
    EntryTime(now.0.saturating_add(interval_ms.unwrap_or(CHECKPOINT_INTERVAL_MS)))
}

impl Role {
    /// A role that resumes checkpoints at its first opportunity, so that each wake-up replays little.
    pub(super) fn new(
        (begun, failures): (Vec<Attempt>, Failures),
        checkpoint_interval_ms: Option<u64>,
        resumes: bool,
        now: EntryTime,
    ) -> Self {
        Role {
            lifecycle: Lifecycle::Absent(now),
            instance: Instance::default(),
            providers: Vec::new(),
            restart: None,
            held_at: None,
            has_run: resumes,
            setback: None,
            retracts_stream: false,
            failed_compensations: 0,
            repeats_logs: false,
            steps: StepLog::new(begun),
            failures,
            blamed: (0, Vec::new()),
            checkpoint_at: if resumes { now } else { next_checkpoint(checkpoint_interval_ms, now) },
            checkpoint_interval_ms,
        }
    }

    pub(super) fn start(&mut self, track: &Track, start: ToWorker, input: Bytes) {
        (self.lifecycle, self.instance, self.has_run) = (Lifecycle::Running, Instance::default(), true);
        self.instance.retracts_stream = std::mem::take(&mut self.retracts_stream);
        if let Some(Payload { content_type, data }) = track.saved().cloned() {
            self.instance.write_after(<_>::default(), ToWorker::Restore { content_type }, data);
        }
        track.orphaned_outcomes().for_each(|outcome| self.adopt(outcome.clone()));
        self.instance.write_after(<_>::default(), start, input);
    }

    pub(super) fn start_compensation(&mut self, compensation: Box<Compensation>, start: ToWorker, input: Bytes) {
        (self.lifecycle, self.instance) = (Lifecycle::Running, Instance::default());
        self.adopt(compensation.outcome.clone());
        self.instance.write_after(<_>::default(), start, input);
        self.instance.compensation = Some(compensation);
    }

    fn adopt(&mut self, StepOutcome { attempt, order, value, .. }: StepOutcome) {
        let (Attempt { key, name, .. }, Payload { content_type, data }) = (attempt, value);
        self.instance.write_after(<_>::default(), ToWorker::Adopt { key, name, order, content_type }, data);
    }

    /// Schedules a new instance after the journal has been truncated. Returns the open attempts, each with whether it may have run.
    pub(super) fn roll_back(&mut self, is_down: bool, now: EntryTime) -> Vec<(Attempt, bool)> {
        match self.lifecycle {
            Lifecycle::Finished | Lifecycle::Absent(NEVER) if !is_down => self.lifecycle = Lifecycle::Absent(now),
            Lifecycle::Running | Lifecycle::Draining(NEVER) | Lifecycle::Aborting(NEVER) => self.restart_at(now),
            Lifecycle::Finished | Lifecycle::Absent(_) | Lifecycle::Draining(_) | Lifecycle::Aborting(_) => {}
        }
        self.instance.is_rolled_back = !matches!(self.lifecycle, Lifecycle::Absent(_) | Lifecycle::Finished);
        (self.instance.held, self.has_run, self.retracts_stream, self.repeats_logs) = (false, false, true, false);
        self.steps.take_open_attempts()
    }

    pub(super) fn has_begun(&self, step: &str) -> bool {
        self.steps.has_begun(step)
    }

    pub(super) fn has_open_attempts(&self) -> bool {
        self.steps.has_open_attempts()
    }

    /// Whether the role has nothing left to do, unless the session stops.
    pub(super) fn has_returned(&self) -> bool {
        self.lifecycle == Lifecycle::Finished || (self.lifecycle == Lifecycle::Running && self.instance.has_returned)
    }

    /// When its next instance starts, unless it has one or is kept from starting.
    pub(super) fn start_time(&self) -> Option<EntryTime> {
        match self.lifecycle {
            Lifecycle::Absent(at) if at != NEVER && !self.instance.awaits_provider && !self.instance.held => Some(at),
            _ => None,
        }
    }

    pub(super) fn is_dormant(&self) -> bool {
        self.lifecycle == Lifecycle::Absent(NEVER)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.has_returned()
            || self.is_dormant()
            || self.awaits_repetition()
            || (self.lifecycle == Lifecycle::Running && self.instance.is_idle())
    }

    /// Whether the instance is an inherited one that waits for the session to repeat an answer from its transcript.
    pub(super) fn awaits_repetition(&self) -> bool {
        let instance = &self.instance;
        self.lifecycle == Lifecycle::Running && instance.expects.is_some() && instance.queued() == 0 && !instance.held
    }

    /// The `order` of the compensation that the role asks for or runs.
    pub(super) fn compensation(&self) -> Option<u64> {
        self.instance.steps.iter().find_map(|step| step.compensates).filter(|_| self.lifecycle == Lifecycle::Running)
    }

    /// Handles a frame other than `failed` and `aborted`.
    pub(super) fn accept(
        &mut self,
        track: &mut Track,
        context: &mut Context,
        header: FromWorker,
        data: Bytes,
    ) -> Result<(), Violation> {
        let instance = &mut self.instance;
        instance.set_idle(if let FromWorker::Idle { seen } = header { Some(seen) } else { None });
        instance.spent += credit_cost(&header, &data);
        calls::note_undone(track.role, &header, context);
        if !matches!(
            header,
            FromWorker::Idle { .. } | FromWorker::Log { .. } | FromWorker::Stream { .. } | FromWorker::Complete { .. }
        ) {
            instance.failed_steps.clear();
        }
        let payload = |content_type: Option<String>| Payload { content_type: content_type.unwrap_or_default(), data };
        let logged = |payload: Payload, what| payload.check(what).map(|()| payload).map_err(|it| it.to_string());
        let streamed = |item: Payload| item.check_inline("a stream item").map(|()| item).map_err(|it| it.to_string());
        let action = match header {
            FromWorker::Complete { request, outcome, error, content_type, preview } => {
                let outcome = (outcome, payload(content_type), error.unwrap_or_default(), preview);
                return self.steps.complete((track, instance), context, request, outcome);
            }
            FromWorker::Stream { step: Some(request), content_type } => {
                if let Some(step) = instance.steps.iter_mut().find(|step| step.request == request) {
                    let item = streamed(payload(content_type))?;
                    context.stream(track.role, &step.attempt.key, step.streamed, Some(item));
                    step.streamed += 1;
                }
                return Ok(());
            }
            _ if self.lifecycle != Lifecycle::Running => return Ok(()),
            FromWorker::Cancelled if instance.cancel == Cancel::Sent => {
                instance.cancel = Cancel::Confirmed;
                self.repeats_logs = false;
                return Ok(());
            }
            // An instance that has ended without compensations does not answer `cancel`.
            FromWorker::Done { compensations, content_type, error }
                if instance.cancel != Cancel::Sent || !compensations =>
            {
                Action::Done { result: payload(content_type), compensations, error }
            }
            FromWorker::Log { level, text, .. } => Action::Log { level, text },
            _ if instance.cancel == Cancel::Sent => return Ok(()),
            FromWorker::Send { .. } | FromWorker::Checkpoint { .. } if instance.cancel == Cancel::Confirmed => {
                return Ok(());
            }
            FromWorker::Send { to, label, content_type, place } => {
                requests::send((track.role, instance), context, (to, label, place), payload(content_type));
                return Ok(());
            }
            FromWorker::Output { content_type } => Action::Output(logged(payload(content_type), "an output")?),
            FromWorker::Stream { content_type, .. } => Action::Stream(streamed(payload(content_type))?),
            FromWorker::Checkpoint { content_type, local: true, .. } => Action::LocalCheckpoint(payload(content_type)),
            FromWorker::Checkpoint { content_type, stopped, .. } => {
                if let Some(relocation) = &mut instance.relocation {
                    relocation.note_checkpoint(stopped);
                }
                self.checkpoint_at = next_checkpoint(self.checkpoint_interval_ms, context.now);
                let abandoned = std::mem::take(&mut instance.sleeps);
                Action::Checkpoint { state: logged(payload(content_type), "a checkpoint")?, abandoned }
            }
            FromWorker::Call { ref content_type, .. } => {
                let input = logged(payload(content_type.clone()), "the input of a child session")?;
                return requests::accept((track, instance), context, header, input);
            }
            FromWorker::Listen { ref content_type, .. } => {
                let about = payload(content_type.clone());
                return requests::accept((track, instance), context, header, about);
            }
            FromWorker::Publish { ref content_type } | FromWorker::Reply { ref content_type, .. } => {
                let value = payload(content_type.clone());
                return signals::accept(instance, context, header, value);
            }
            FromWorker::Withdraw { .. }
            | FromWorker::Label { .. }
            | FromWorker::DeadLetters { .. }
            | FromWorker::Callback { .. } => {
                return signals::accept(instance, context, header, Payload::default());
            }
            request => return requests::accept((track, instance), context, request, Payload::default()),
        };
        instance.actions.push_back(action);
        Ok(())
    }

    /// Advances a running instance until it is blocked or has ended.
    pub(super) fn advance(
        &mut self,
        (track, candidate): (&mut Track, &mut Option<Candidate>),
        context: &mut Context,
        turn: Option<u64>,
    ) -> Result<(), Violation> {
        while self.lifecycle == Lifecycle::Running {
            if self.needs_checkpoint(track, candidate, context) {
                self.instance.checkpoint_requested = true;
                self.instance.write(ToWorker::Due { stop: self.instance.relocation.is_some() });
            }
            let (instance, steps, repeats_logs) = (&mut self.instance, &mut self.steps, &mut self.repeats_logs);
            match (Runner { track, instance, steps, repeats_logs, candidate, context }).run(turn)? {
                RunOutcome::Blocked => break,
                RunOutcome::Done { compensations: true } => self.instance.has_returned = true,
                RunOutcome::Done { compensations: false } => self.lifecycle = Lifecycle::Finished,
            }
        }
        let backlog = || context.channels.backlog(track.role) + context.reporter.queued_bytes();
        if self.instance.spent >= CREDIT_BYTES / 4 && !self.instance.held && (backlog() as u64) < CREDIT_BYTES {
            self.return_credit();
        }
        let impossible_receive = receives::impossible_receive(track, &self.instance, &context.network)
            .filter(|_| self.lifecycle == Lifecycle::Running);
        impossible_receive.map_or(Ok(()), Err)
    }

    /// Performs the actions that a lost instance had already sent, without answering its requests.
    pub(super) fn drain(
        &mut self,
        (track, candidate): (&mut Track, &mut Option<Candidate>),
        context: &mut Context,
    ) -> Result<(), Violation> {
        let (instance, steps, repeats_logs) = (&mut self.instance, &mut self.steps, &mut self.repeats_logs);
        if self.lifecycle == Lifecycle::Running
            && (Runner { track, instance, steps, repeats_logs, candidate, context }).drain()?
                == (RunOutcome::Done { compensations: false })
        {
            self.lifecycle = Lifecycle::Finished;
        }
        Ok(())
    }

    pub(super) fn return_credit(&mut self) {
        let bytes = std::mem::take(&mut self.instance.spent);
        self.instance.write(ToWorker::Credit { bytes });
    }

    fn needs_checkpoint(&self, track: &Track, candidate: &mut Option<Candidate>, context: &mut Context) -> bool {
        let (instance, need) = (&self.instance, context.needs.remove(&track.role));
        if instance.checkpoint_requested
            || instance.has_returned
            || instance.held
            || instance.has_stopped()
            || context.stop.is_some()
            || track.recorded().is_some()
        {
            return false;
        }
        match (candidate, need) {
            _ if !context.borders.is_empty() || instance.relocation.is_some() => true,
            // A nondeterministic role loses everything that it has computed since its checkpoint, even if it has had no event since.
            _ if track.is_nondeterministic() && (context.rollback.is_leaving || instance.awaits_restart) => true,
            _ if track.len() == 0 && !track.is_nondeterministic() => false,
            _ if track.policy != Policy::Replay
                && context.rollback.schedule.is_catching_up
                && (self.checkpoint_interval_ms.is_none() || !track.tentative().is_empty()) =>
            {
                true
            }
            (_, Some(CheckpointDemand::Awaited)) => true,
            (Some(candidate), Some(CheckpointDemand::Expected))
                if candidate.replacements < MAX_CHECKPOINT_REPLACEMENTS =>
            {
                candidate.replacements += 1;
                true
            }
            (Some(_), _) => false,
            (None, _) if track.policy == Policy::Replay && !track.tentative().is_empty() => false,
            (None, _) => {
                // A role with a configured interval checkpoints early only to stay within the limits.
                let (events, bytes) = match self.checkpoint_interval_ms {
                    Some(_) => (limits::JOURNAL_EVENTS / 2, limits::RETAINED_BYTES / 2),
                    None => (
                        CHECKPOINT_EVENTS,
                        (2 * context.checkpoint_bytes).clamp(CHECKPOINT_BYTES, limits::RETAINED_BYTES / 2),
                    ),
                };
                let delay_ms = if self.checkpoint_interval_ms.is_some() {
                    0
                } else {
                    context.checkpoint_bytes / CHECKPOINT_BYTES_PER_MS
                };
                context.now.0 >= self.checkpoint_at.0.saturating_add(delay_ms as u64)
                    || track.len() >= events
                    || track.bytes() >= bytes.min(limits::JOURNAL_BYTES / 4)
                    || context.channels.retained_bytes() >= bytes
            }
        }
    }

    /// Cleans up after an instance that no longer exists.
    pub(super) fn lose_instance(&mut self, track: &Track, context: &mut Context) {
        self.steps.abandon(track.role, &std::mem::take(&mut self.instance), context);
        self.lifecycle = match self.lifecycle {
            Lifecycle::Running => Lifecycle::Absent(context.now),
            Lifecycle::Absent(at) | Lifecycle::Draining(at) | Lifecycle::Aborting(at) => Lifecycle::Absent(at),
            Lifecycle::Finished => Lifecycle::Finished,
        };
    }

    /// The runtime ends the role's round: the instance is aborted at once, whatever it is doing.
    pub(super) fn abandon_round(&mut self, track: &Track, context: &mut Context) {
        // The role may still want the result of a child that it started in an earlier round.
        for Sleep { key, .. } in self.instance.sleeps.drain(..).filter(|sleep| !sleep.is_child) {
            context.reporter.push(Record::DropTimer { role: track.role, key });
        }
        self.give_up_steps(track, context);
        self.instance.forget_requests();
        (self.instance.is_abandoned, self.instance.held) = (true, false);
        self.restart_at(context.now);
    }

    /// Abandons the open steps, which no later instance will request again.
    pub(super) fn give_up_steps(&mut self, track: &Track, context: &mut Context) {
        self.steps.abandon(track.role, &self.instance, context);
        self.steps.forget_open_attempts(track.role, context);
    }

    pub(super) fn time_out_steps(&mut self, due: EntryTime) -> Option<String> {
        self.steps.time_out(&self.instance, due)
    }

    /// Replaces an instance whose steps delay the stop of its session beyond their grace period.
    pub(super) fn interrupt_overdue_steps(&mut self, track: &Track, context: &mut Context) {
        if context.stop.is_none() {
            return;
        }
        self.instance.stopping_since.get_or_insert(context.now);
        if self.instance.interruption_time().is_some_and(|at| at <= context.now) {
            self.steps.interrupt(track.role, &self.instance, context);
            self.instance.forget_requests();
            self.instance.is_abandoned = true;
            if self.lifecycle == Lifecycle::Running {
                self.restart_at(context.now);
            }
        }
    }

    /// Ends the instance if there is one. [`NEVER`] leaves the role dormant.
    pub(super) fn restart_at(&mut self, at: EntryTime) {
        self.lifecycle = match self.lifecycle {
            Lifecycle::Running | Lifecycle::Draining(_) => Lifecycle::Draining(at),
            Lifecycle::Aborting(_) => Lifecycle::Aborting(at),
            Lifecycle::Absent(_) => Lifecycle::Absent(at),
            Lifecycle::Finished => Lifecycle::Finished,
        };
    }

    /// The failed steps that may have caused the instance's exception.
    ///
    /// Replay can answer a step before its concurrent steps are requested, so the steps blamed for an earlier instance remain valid.
    pub(super) fn blame_steps(&mut self, track: &Track) -> Vec<FailedStep> {
        if self.blamed.0 != track.progress.position || !self.instance.failed_steps.is_empty() {
            self.blamed = (track.progress.position, std::mem::take(&mut self.instance.failed_steps));
        }
        self.blamed.1.clone()
    }

    /// Counts a failure and schedules the next instance. Returns the number of failures since the role last made progress.
    pub(super) fn count_failure(&mut self, track: &Track, charged: bool, now: EntryTime) -> u32 {
        let before = if track.achievement() > self.failures.position { 0 } else { self.failures.count };
        let failures = before + u32::from(charged);
        self.failures = Failures { count: failures, position: track.achievement(), is_violation: false };
        self.restart_at(backoff(failures, now));
        failures
    }
}
