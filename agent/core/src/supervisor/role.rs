//! The supervisor's state for one role that runs code: whether it is starting, running, waiting to restart or finished. Each restart
//! creates a new instance of the role, and all instances share one journal.

use bytes::Bytes;
use rekindle_model::directive::OpenWaits;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::grants::Destination;
use rekindle_model::interactions::ledger::{round_of, split_id};
use rekindle_model::journal::{Attempt, Failures, StepOutcome};
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::revision::Policy;
use rekindle_model::revision::widening::Scope;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::{FromWorker, Restart, Settle, ToWorker};

use super::absence::Absence;
use super::{Candidate, CheckpointDemand, Checkpointer};
use crate::channels::Channels;
use crate::interactions::matching::Matcher;
use crate::interactions::matching::open_waits::Opening;
use crate::interactions::steps::grants::Grants;
use crate::interactions::{CallLog, Cancel, FailedStep, Instance, Sleep, StepLog};
use crate::journal::{Env, Reporter, Track};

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
pub(crate) const NEVER: EntryTime = EntryTime(u64::MAX);

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Role {
    pub(crate) lifecycle: Lifecycle,
    pub(crate) instance: Instance,
    /// Set if the instance only settles or compensates a step.
    pub(crate) compensation: Option<Box<Compensation>>,
    pub(crate) outage_state: OutageState,
    pub(crate) absence: Absence,
    /// The roles that it relies on.
    pub(crate) providers: Vec<RoleId>,
    /// Why its next instance starts, if that is a restart.
    pub(crate) restart: Option<Restart>,
    /// The position at which it was last held between two instances.
    pub(crate) held_at: Option<u64>,
    /// The session was evicted while the role waited, and the role has made no progress since, so its log lines are duplicates.
    pub(crate) repeats_logs: bool,
    /// A position from which an earlier instance has run until it had to wait, or had handled a failed step.
    pub(crate) waited_at: Option<u64>,
    /// Whether an instance has run since the journal was last truncated to a checkpoint.
    pub(crate) has_run: bool,
    /// An instance that was lost since the last cut had nothing left to do but compensations.
    pub(super) had_ended: bool,
    pub(crate) setback: Option<Setback>,
    /// See [`Instance::retracts_stream`].
    pub(crate) retracts_stream: bool,
    /// The number of consecutive failed attempts to compensate a step after a rollback.
    pub(super) failed_compensations: u32,
    /// A restart after a failure waits until then, because a compensation has asked for that.
    pub(crate) retry_at: EntryTime,
    /// It has finished in a stopping session, and has further instances only for its steps in doubt.
    pub(super) has_finished: bool,
    pub(crate) steps: StepLog,
    pub(crate) grants: Grants,
    /// The timers and waits that earlier instances have registered. Some may have ended since.
    pub(crate) waits: OpenWaits,
    /// Set if its last instance was lost while it waited for a message.
    receive: Option<Box<Opening>>,
    pub(crate) failures: Failures,
    /// The latest checkpoint that a wider recovery from its failure has discarded. Returning to it is no progress.
    pub(super) discarded: Option<u64>,
    /// The position of its last exception, and the failed steps that may have caused it.
    blamed: (u64, Vec<FailedStep>),
    checkpoint_at: EntryTime,
    checkpoint_interval_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    /// The next instance starts at this time.
    Absent(EntryTime),
    Running,
    /// The instance is aborted once its running steps have ended. The next one starts at this time.
    Draining(EntryTime),
    Aborting(EntryTime),
    #[default]
    Finished,
}

/// Why a role has to roll back although it may have lost no work.
#[derive(Clone, Debug)]
pub(crate) enum Setback {
    /// Its replay differs at this position, for this reason.
    Diverged(u64, String),
    StaysDown,
    /// Its failure, which has this cause, takes other roles back with it.
    Widens(Scope, String),
}

#[derive(Clone, Debug)]
pub(crate) struct Compensation {
    /// The id of the leftover.
    pub(crate) key: String,
    pub(crate) duty: Duty,
    pub(super) execution: String,
    /// The running attempt and its start time.
    pub(super) running: Option<(Attempt, EntryTime)>,
    /// When the attempt to settle a step is given up.
    pub(super) deadline: Option<EntryTime>,
    /// Set if the step had only raised errors before this attempt to settle it.
    pub(super) raised: Option<u32>,
}

/// What an instance does for a leftover.
#[derive(Clone, Debug)]
pub(crate) enum Duty {
    Settle(Settle),
    Undo(StepOutcome),
}

/// How provider outages affect one instance.
#[derive(Debug, Default)]
pub(crate) struct OutageState {
    /// Whether the instance has sent the agent a frame other than `log`, which shows that it has set up its own service.
    pub(super) has_called_agent: bool,
    /// The first provider that was down while the instance existed.
    pub(super) outage: Option<RoleId>,
    /// The `complete` frames of failed steps, each with the time until which an outage is accepted as the cause.
    pub(crate) suspects: Vec<(EntryTime, FromWorker, Bytes)>,
}

impl OutageState {
    pub(crate) fn deadline(&self) -> Option<EntryTime> {
        self.suspects.first().map(|(until, ..)| *until)
    }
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
    pub(crate) fn new(
        (begun, failures): (Vec<Attempt>, Failures),
        checkpoint_interval_ms: Option<u64>,
        resumes: bool,
        now: EntryTime,
    ) -> Self {
        Role {
            lifecycle: Lifecycle::Absent(now),
            has_run: resumes,
            steps: StepLog::new(begun),
            failures,
            checkpoint_at: if resumes { now } else { next_checkpoint(checkpoint_interval_ms, now) },
            checkpoint_interval_ms,
            ..Role::default()
        }
    }

    /// Resets everything that ends with an instance, and returns the old instance.
    pub(crate) fn replace_instance(&mut self) -> Instance {
        self.compensation = None;
        self.outage_state = OutageState::default();
        std::mem::take(&mut self.instance)
    }

    /// The matcher for an instance that starts at the track's position.
    pub(crate) fn matcher(&self, track: &Track, env: &Env, calls: &CallLog) -> Matcher {
        Matcher::new(track, env, calls, &self.steps.reruns, (&self.waits, self.receive.as_deref()))
    }

    fn remember_waits(&mut self, instance: &Instance) {
        let registered = instance.sleeps.iter().filter(|it| it.cause.is_none() && !it.is_child);
        let subject = |sleep: &Sleep| sleep.listen.as_ref().and_then(|it| it.listener.about.clone());
        self.waits.extend(registered.map(|sleep| (sleep.key.clone(), subject(sleep))));
        let round = |id: &String| round_of(split_id(id).1);
        let last = self.waits.keys().map(round).max();
        self.waits.retain(|id, _| Some(round(id)) == last);
    }

    pub(crate) fn schedule_checkpoint(&mut self, now: EntryTime) {
        self.checkpoint_at = next_checkpoint(self.checkpoint_interval_ms, now);
    }

    pub(crate) fn start(&mut self, track: &Track, start: ToWorker, input: Bytes) {
        self.replace_instance();
        (self.lifecycle, self.has_run) = (Lifecycle::Running, true);
        if let ToWorker::Start { recovery, .. } = &start {
            self.instance.places.recovery.clone_from(recovery);
        }
        self.instance.retracts_stream = std::mem::take(&mut self.retracts_stream);
        if let Some(Payload { content_type, data }) = track.saved().cloned() {
            self.instance.outbox.write_after(<_>::default(), ToWorker::Restore { content_type }, data);
        }
        track.orphaned_outcomes().for_each(|outcome| self.adopt(outcome.clone()));
        self.instance.outbox.write_after(<_>::default(), start, input);
    }

    pub(crate) fn start_compensation(&mut self, compensation: Box<Compensation>, start: ToWorker, input: Bytes) {
        self.replace_instance();
        self.lifecycle = Lifecycle::Running;
        if let Duty::Undo(outcome) = &compensation.duty {
            self.adopt(outcome.clone());
        }
        self.instance.outbox.write_after(<_>::default(), start, input);
        self.compensation = Some(compensation);
    }

    fn adopt(&mut self, StepOutcome { attempt, order, value, .. }: StepOutcome) {
        let (Attempt { key, name, .. }, Payload { content_type, data }) = (attempt, value);
        self.instance.outbox.write_after(<_>::default(), ToWorker::Adopt { key, name, order, content_type }, data);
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
        self.waited_at = None;
        self.absence.rest = None;
        self.had_ended = false;
        self.has_finished = false;
        self.waits.clear();
        self.receive = None;
        self.grants.redirect(Destination::Leftover);
        self.steps.take_open_attempts()
    }

    /// Whether the role has nothing left to do, unless the session stops.
    pub(crate) fn has_returned(&self) -> bool {
        self.lifecycle == Lifecycle::Finished || (self.lifecycle == Lifecycle::Running && self.instance.has_returned)
    }

    /// When its next instance starts, unless it has one or is kept from starting.
    pub(crate) fn start_time(&self) -> Option<EntryTime> {
        match self.lifecycle {
            Lifecycle::Absent(at) if at != NEVER && !self.instance.awaits_provider && !self.instance.held => Some(at),
            _ => None,
        }
    }

    /// Whether an attached worker runs a settlement or a compensation whose outcome is still wanted.
    pub(crate) fn performs_duty(&self) -> bool {
        self.grants.has_duty() && !self.instance.is_abandoned
    }

    pub(crate) fn is_dormant(&self) -> bool {
        self.lifecycle == Lifecycle::Absent(NEVER)
    }

    /// Whether it would start an instance if its service had a worker.
    pub(crate) fn lacks_worker(&self) -> bool {
        self.absence.is_unserved && matches!(self.lifecycle, Lifecycle::Absent(at) if at != NEVER)
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.has_returned()
            || self.lacks_worker()
            || (self.absence.is_held_back && matches!(self.lifecycle, Lifecycle::Absent(_)))
            || self.is_dormant()
            || self.awaits_repetition()
            || (self.lifecycle == Lifecycle::Running && self.instance.is_idle())
    }

    /// Whether the instance is an inherited one that waits for the session to repeat an answer from its transcript.
    pub(crate) fn awaits_repetition(&self) -> bool {
        let instance = &self.instance;
        self.lifecycle == Lifecycle::Running
            && instance.expects.is_some()
            && instance.outbox.queued() == 0
            && !instance.held
    }

    /// The `order` of the compensation that the role asks for or runs.
    pub(crate) fn compensation_order(&self) -> Option<u64> {
        self.ending_compensation().filter(|_| self.lifecycle == Lifecycle::Running)
    }

    /// One before `cancel` does not count, because it undoes a success that no caller has received.
    fn ending_compensation(&self) -> Option<u64> {
        let is_ending = self.instance.cancel != Cancel::NotSent;
        is_ending.then(|| self.instance.steps.iter().find_map(|step| step.compensates)).flatten()
    }

    pub(crate) fn return_credit(&mut self) {
        let bytes = std::mem::take(&mut self.instance.spent);
        self.instance.backlog_bytes = 0;
        self.instance.outbox.write(ToWorker::Credit { bytes });
    }

    pub(crate) fn needs_checkpoint(
        &self,
        track: &Track,
        candidate: &mut Option<Candidate>,
        env: &Env,
        channels: &Channels,
        checkpointer: &mut Checkpointer,
    ) -> bool {
        let (instance, need) = (&self.instance, checkpointer.needs.remove(&track.role));
        if instance.checkpoint_requested
            || instance.has_returned
            || instance.held
            || instance.has_stopped()
            || env.stop.is_some()
            || track.recorded().is_some()
            // An instance that stopped before its interrupted call would seem to omit that call.
            || (instance.relocation.is_some() && instance.matcher.has_unrepeated() && !track.was_ended())
        {
            return false;
        }
        match (candidate, need) {
            _ if !env.borders.is_empty() || instance.relocation.is_some() => true,
            // A nondeterministic role loses everything that it has computed since its checkpoint, even if it has had no event since.
            _ if track.is_nondeterministic() && (checkpointer.is_leaving || instance.awaits_restart) => true,
            _ if track.len() == 0 && !track.is_nondeterministic() => false,
            _ if track.policy != Policy::Replay
                && checkpointer.schedule.is_catching_up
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
                let (saved_bytes, max_bytes) = (checkpointer.saved_bytes, limits::RETAINED_BYTES / 2);
                let (events, bytes, delay_ms) = if self.checkpoint_interval_ms.is_some() {
                    (limits::JOURNAL_EVENTS / 2, max_bytes, 0)
                } else {
                    let bytes = (2 * saved_bytes).clamp(CHECKPOINT_BYTES, max_bytes);
                    (CHECKPOINT_EVENTS, bytes, saved_bytes / CHECKPOINT_BYTES_PER_MS)
                };
                env.now.0 >= self.checkpoint_at.0.saturating_add(delay_ms as u64)
                    || track.len() >= events
                    || track.bytes() >= bytes.min(limits::JOURNAL_BYTES / 4)
                    || channels.retained_bytes() >= bytes
            }
        }
    }

    /// Cleans up after an instance that no longer exists.
    pub(crate) fn lose_instance(&mut self, track: &Track, env: &Env, reporter: &mut Reporter) {
        let compensates = self.compensation.is_none() && self.ending_compensation().is_some();
        self.had_ended |= (self.instance.has_returned || compensates) && !self.instance.is_rolled_back;
        let instance = self.replace_instance();
        if instance.pending() > 0 && track.recorded().is_none() && !instance.is_rolled_back && !instance.is_abandoned {
            self.waited_at = Some(track.end());
            self.remember_waits(&instance);
            self.receive = Opening::of_receive(track, &instance).map(Box::new).or(self.receive.take());
        }
        self.steps.abandon(track.role, &instance, env, reporter);
        self.lifecycle = match self.lifecycle {
            Lifecycle::Running => Lifecycle::Absent(env.now),
            Lifecycle::Absent(at) | Lifecycle::Draining(at) | Lifecycle::Aborting(at) => Lifecycle::Absent(at),
            Lifecycle::Finished => Lifecycle::Finished,
        };
    }

    /// The runtime ends the role's round: the instance is aborted at once, whatever it is doing.
    pub(super) fn abandon_round(&mut self, track: &Track, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
        // The role may still want the result of a child that it started in an earlier round.
        for Sleep { key, .. } in self.instance.sleeps.extract(|sleep| sleep.is_admitted && !sleep.is_child) {
            reporter.push(Record::DropTimer { role: track.role, key });
        }
        self.waits.clear();
        self.receive = None;
        self.give_up_steps(track, env, reporter, calls);
        self.instance.forget_requests();
        (self.instance.is_abandoned, self.instance.held) = (true, false);
        self.restart_at(env.now);
    }

    /// Abandons the open steps, which no later instance will request again.
    pub(super) fn give_up_steps(&mut self, track: &Track, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
        self.steps.abandon(track.role, &self.instance, env, reporter);
        self.grants.redirect(Destination::Nowhere);
        self.steps.forget_open_attempts(track.role, env, reporter, calls);
        calls.suspect_running((track, &self.steps.reruns), 0, env, reporter);
    }

    /// Replaces an instance whose steps delay the stop of its session beyond their grace period.
    pub(crate) fn interrupt_overdue_steps(
        &mut self,
        track: &Track,
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        if env.stop.is_none() {
            return;
        }
        self.instance.stopping_since.get_or_insert(env.now);
        if self.instance.interruption_time().is_some_and(|at| at <= env.now) {
            self.steps.interrupt(track, &self.instance, env, reporter, calls);
            self.instance.forget_requests();
            self.instance.is_abandoned = true;
            if self.lifecycle == Lifecycle::Running {
                self.restart_at(env.now);
            }
        }
    }

    /// Ends the instance if there is one. [`NEVER`] leaves the role dormant.
    pub(crate) fn restart_at(&mut self, at: EntryTime) {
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
        self.discarded.take_if(|position| track.resume_position() > *position);
        let has_progressed = track.achievement() > self.failures.position && self.discarded.is_none();
        let before = if has_progressed { 0 } else { self.failures.count };
        let failures = before + u32::from(charged);
        self.failures = Failures { count: failures, position: track.achievement(), is_violation: false };
        self.restart_at(backoff(failures, now).max(self.retry_at));
        failures
    }
}
