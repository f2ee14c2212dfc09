//! Batches a session's records into reports for the log. One report is in flight at a time, and records are queued until something needs
//! them to be durable, so that a short session costs few entries.
//!
//! A start, a finish, an eviction and an attempt of a read-only step take one entry each. A timer, a signal that wakes
//! an evicted session and any other attempt take two, except an idempotent one without a compensation under
//! `on_change="report"`. Outputs, questions, checkpoints, log lines and a choice before a step add an entry if no other
//! is due. Every 256 KiB of records also adds one.

use std::collections::VecDeque;

use rekindle_model::directive::StreamEvent;
use rekindle_model::ids::{EntryTime, Epoch, Generation};
use rekindle_model::interactions::ledger::Decision;
use rekindle_model::journal::{Death, Event, LogLine, Recovery};
use rekindle_model::printable::excerpt;
use rekindle_model::report::{Record, Report};
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::{Cause, Diagnosis, Env, Recorder, Track};

/// Records are reported once they have this size, and a report is cut at about this size.
const REPORT_BYTES: usize = 256 << 10;
/// With this many bytes queued, roles wait for the log or the blob store.
const BACKPRESSURE_BYTES: usize = 8 << 20;
/// Workers' log lines are dropped while this many bytes of records wait to be reported.
const MAX_LOG_BACKLOG_BYTES: usize = 4 << 20;
/// How long a record that is only for display may wait.
const DISPLAY_DELAY_MS: u64 = 100;
/// The least time between two reports that only heartbeats cause.
const HEARTBEAT_INTERVAL_MS: u64 = 1_000;
/// Under pipelined commit, how long an outcome that its role has seen stays unreported, and how many may not be durable yet.
const EARLY_DELAY_MS: u64 = 10;
const MAX_EARLY_OUTCOMES: usize = 64;

/// A position in the sequence of records, which covers all records up to it. The default covers none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

#[derive(Debug, Default)]
pub(crate) struct Reporter {
    epoch: Epoch,
    sequence: u64,
    queue: VecDeque<Record>,
    queued_bytes: usize,
    in_flight: Option<Report>,
    pushed: Ticket,
    durable: Ticket,
    /// The records that something is waiting to become durable.
    needed: Ticket,
    /// The last record that replay could not reproduce.
    choice: Ticket,
    flush_at: Option<EntryTime>,
    /// When the latest heartbeats are or were due.
    heartbeats_at: EntryTime,
    pub(crate) timeline: Recorder,
    /// Stream items, which go to the leader without being logged, each with the records that it waits for.
    streams: VecDeque<(Ticket, StreamEvent)>,
    /// The outcomes that roles have seen, and that are not durable.
    early: VecDeque<Ticket>,
    /// The record of the last cut. Stream items wait for it, because the state machine may refuse the cut.
    cut: Ticket,
    /// The worker whose death was reported last.
    dead_worker: Option<u64>,
    /// The diagnoses for records that may not be durable yet, each with the last record before it.
    diagnoses: Vec<(Ticket, Diagnosis)>,
    /// The return value of the result role, for the last record.
    pub(crate) result: Payload,
}

impl Reporter {
    pub(crate) fn new(epoch: Epoch, sequence: u64, timeline: Recorder, result: Payload) -> Self {
        Reporter { epoch, sequence, timeline, result, ..Reporter::default() }
    }

    /// Continues in the assignment after one whose reports have all been applied.
    pub(crate) fn begin_epoch(&mut self, epoch: Epoch, sequence: u64) {
        self.acknowledge(self.sequence);
        debug_assert!(self.is_drained(), "nothing follows the last record of an assignment");
        self.epoch = epoch;
        self.sequence = sequence;
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Adds a record that goes with the next report.
    pub(crate) fn push(&mut self, record: Record) {
        if !matches!(record, Record::Event { event: Event::Sent { .. } | Event::Received { .. }, .. }) {
            self.enqueue_timeline();
        }
        self.enqueue(record);
    }

    fn enqueue_timeline(&mut self) {
        if let Some(record) = self.timeline.take() {
            self.enqueue(record);
        }
    }

    fn enqueue(&mut self, record: Record) {
        self.queued_bytes += record.bytes();
        self.queue.push_back(record);
        self.pushed.0 += 1;
    }

    /// Adds a record and reports it without delay.
    pub(crate) fn push_now(&mut self, record: Record) -> Ticket {
        self.push(record);
        self.flush()
    }

    /// Adds a record that is only for display, and reports it within [`DISPLAY_DELAY_MS`].
    pub(crate) fn push_soon(&mut self, record: Record, now: EntryTime) {
        self.push(record);
        self.flush_by(EntryTime(now.0 + DISPLAY_DELAY_MS));
    }

    /// Adds a heartbeat, which replaces the one of its step among the last records, and is reported within [`HEARTBEAT_INTERVAL_MS`].
    pub(crate) fn push_heartbeat(&mut self, change: Change, now: EntryTime) {
        let record = Record::Rollback(Box::new(change));
        let mut latest = self.queue.iter_mut().rev().take_while(|it| step_of_heartbeat(it).is_some());
        if let Some(earlier) = latest.find(|it| step_of_heartbeat(it) == step_of_heartbeat(&record)) {
            self.queued_bytes = self.queued_bytes + record.bytes() - earlier.bytes();
            *earlier = record;
        } else {
            self.push(record);
        }
        if self.heartbeats_at <= now {
            self.heartbeats_at = EntryTime(now.0 + HEARTBEAT_INTERVAL_MS);
        }
        self.flush_by(self.heartbeats_at);
    }

    fn flush_by(&mut self, due: EntryTime) {
        self.flush_at = Some(self.flush_at.map_or(due, |at| at.min(due)));
    }

    pub(crate) fn flush(&mut self) -> Ticket {
        self.needed = self.pushed;
        self.pushed
    }

    /// Marks the last record as a choice: if it were lost, a replay might decide differently.
    pub(crate) fn mark_choice(&mut self) {
        self.choice = self.pushed;
    }

    /// Marks the last record as a cut.
    pub(crate) fn mark_cut(&mut self) {
        (self.choice, self.cut) = (self.pushed, self.pushed);
    }

    pub(crate) fn take_streams(&mut self) -> Vec<StreamEvent> {
        let ready = self.streams.iter().take_while(|(ticket, _)| self.is_durable(self.cut.max(*ticket))).count();
        self.streams.drain(..ready).map(|(_, item)| item).collect()
    }

    /// Whether a role may see one more outcome that is not durable.
    pub(crate) fn admits_early(&self) -> bool {
        self.early.len() + 1 < MAX_EARLY_OUTCOMES || Mutant::UnboundedTail.is_injected()
    }

    /// Marks the last record as an outcome that its role sees at once. Returns false if too many are not durable.
    pub(crate) fn mark_early(&mut self, now: EntryTime) -> bool {
        if !self.admits_early() {
            return false;
        }
        self.early.push_back(self.pushed);
        self.mark_choice();
        self.flush_shortly(now);
        true
    }

    /// Reports all records so far within [`EARLY_DELAY_MS`].
    pub(crate) fn flush_shortly(&mut self, now: EntryTime) {
        if Mutant::EarlyOutcomeLingers.is_injected() {
            return;
        }
        self.flush_by(EntryTime(now.0 + EARLY_DELAY_MS));
    }

    /// Reports every cut so far.
    pub(crate) fn flush_cuts(&mut self) -> Ticket {
        self.needed = self.needed.max(self.cut);
        self.cut
    }

    /// Reports every choice so far.
    pub(crate) fn flush_choices(&mut self) -> Ticket {
        self.needed = self.needed.max(self.choice);
        self.choice
    }

    /// The ticket that covers all records so far.
    pub(crate) fn last(&self) -> Ticket {
        self.pushed
    }

    /// The number of records so far.
    pub(crate) fn count(&self) -> u64 {
        self.pushed.0
    }

    pub(crate) fn is_durable(&self, ticket: Ticket) -> bool {
        ticket <= self.durable
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.durable == self.pushed
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.in_flight.is_some() && self.queued_bytes >= BACKPRESSURE_BYTES
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn deadline(&self) -> Option<EntryTime> {
        self.flush_at
    }

    pub(crate) fn in_flight(&self) -> Option<&Report> {
        self.in_flight.as_ref()
    }

    /// The records that are not durable yet.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Record> {
        self.in_flight.iter().flat_map(|report| &report.records).chain(&self.queue)
    }

    /// The next report, if one is due and none is in flight.
    pub(crate) fn next(&mut self, session: Generation, now: EntryTime) -> Option<Report> {
        if self.flush_at.take_if(|at| *at <= now).is_some() {
            self.flush();
        }
        let is_full = self.queued_bytes >= REPORT_BYTES && self.queue.back().and_then(step_of_heartbeat).is_none();
        if self.in_flight.is_some() || (self.needed <= self.durable && !is_full) {
            return None;
        }
        // Nothing may follow the last record.
        if !matches!(self.queue.back(), Some(Record::Release(_) | Record::Finish { .. })) {
            self.enqueue_timeline();
        }
        // These are applied together or not at all: checkpoints that rely on each other, a question with its receive, and a claim with the
        // outcome before it or the beginning after it.
        let continues = |last: Option<&Record>, next: &Record| {
            matches!(
                (last, next),
                (Some(Record::Checkpoint { .. }), Record::Checkpoint { .. })
                    | (_, Record::Question { .. } | Record::Timeline { .. })
                    | (Some(Record::Begin { .. }), Record::Grant { .. })
                    | (Some(Record::Rollback(_) | Record::Timeline { .. }), Record::Begin { .. })
            ) || matches!((last, next), (Some(Record::Event { .. } | Record::Timeline { .. }), Record::Rollback(change)) if matches!(**change, Change::Ledger(Decision::Claim { .. })))
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        // The leader takes no stream item after the last record.
        let holds_items = self.streams.back().is_some_and(|(ticket, _)| !self.is_durable(*ticket));
        let must_wait = |next: &Record| holds_items && matches!(next, Record::Release(_) | Record::Finish { .. });
        while let Some(record) = self
            .queue
            .pop_front_if(|next| !must_wait(next) && (bytes < REPORT_BYTES || continues(records.last(), next)))
        {
            bytes += record.bytes();
            records.push(record);
        }
        self.queued_bytes -= bytes;
        self.flush_at = self.flush_at.filter(|_| !self.queue.is_empty());
        self.sequence += 1;
        self.in_flight = Some(Report { session, epoch: self.epoch, sequence: self.sequence, records });
        self.in_flight.clone()
    }

    pub(crate) fn acknowledge(&mut self, sequence: u64) {
        if let Some(report) = self.in_flight.take_if(|report| report.sequence == sequence) {
            self.durable.0 += report.records.len() as u64;
            self.early.retain(|ticket| *ticket > self.durable);
            self.diagnoses.retain(|(ticket, _)| *ticket >= self.durable);
        }
    }

    /// Notes the cause of a reason that begins with `text`, before that is recorded.
    pub(crate) fn diagnose(&mut self, text: &str, cause: Cause) {
        self.diagnoses.push((self.pushed, Diagnosis { text: truncated(text.to_owned()), cause }));
    }

    pub(crate) fn diagnoses(&self) -> Vec<Diagnosis> {
        self.diagnoses.iter().map(|(_, diagnosis)| diagnosis.clone()).collect()
    }

    /// Appends a new event to a role's journal.
    pub(crate) fn record(&mut self, track: &mut Track, event: Event) {
        self.push(Record::Event { role: track.role, event: event.clone() });
        track.pass(Some(event));
    }

    /// Takes a nondeterministic role past its checkpoint, because it shows something that the next instance might not show again.
    pub(crate) fn note_shown(&mut self, track: &mut Track) {
        let is_at_checkpoint =
            track.recorded().is_none() && track.resume_position() == track.end() && !track.is_retired();
        if track.is_nondeterministic() && is_at_checkpoint && !Mutant::EvictedAfterShowing.is_injected() {
            self.record(track, Event::Shown);
        }
    }

    pub(crate) fn stream(&mut self, role: RoleId, scope: &str, index: u64, payload: Option<Payload>, env: &Env) {
        let role = env.network.role_name(role).to_owned();
        let waits = env.spec.is_pipelined && !Mutant::StreamOutrunsOutcome.is_injected();
        let ticket = if waits { self.flush_choices() } else { Ticket::default() };
        self.streams.push_back((ticket, StreamEvent { role, scope: scope.to_owned(), index, payload }));
    }

    /// Adds a line from the agent itself to the session's log.
    pub(crate) fn log(&mut self, role: RoleId, level: &str, text: String, env: &Env) {
        let line = LogLine { time: env.real_time(), role, level: level.to_owned(), text: truncated(text) };
        self.push_soon(Record::Log(line), env.now);
    }

    pub(crate) fn log_for_worker(&mut self, role: RoleId, level: &str, text: String, env: &Env) {
        if self.queued_bytes() < MAX_LOG_BACKLOG_BYTES {
            self.log(role, &excerpt(level, 16), text, env);
        }
    }

    pub(crate) fn report_recovery(&mut self, role: RoleId, cause: String, stays_down: bool, env: &Env) {
        self.report_failure(role, cause, (stays_down, None), env);
    }

    /// The state machine makes one recovery of those with the same `death`.
    pub(crate) fn report_failure(
        &mut self,
        role: RoleId,
        cause: String,
        (stays_down, death): (bool, Option<Death>),
        env: &Env,
    ) {
        let mut death = death.map(|it| Box::new(Death { epoch: self.epoch, ..it }));
        // Only the first recovery needs the other roles, of which a family may have thousands.
        if let Some(death) = &mut death
            && self.dead_worker.replace(death.worker) == Some(death.worker)
        {
            death.others.clear();
        }
        let recovery = Recovery { time: env.real_time(), cause: truncated(cause), role: Some(role), stays_down, death };
        self.push_soon(Record::Recovery(recovery), env.now);
    }
}

fn step_of_heartbeat(record: &Record) -> Option<(RoleId, &str)> {
    let Record::Rollback(change) = record else { return None };
    if let Change::Ledger(Decision::Heartbeat { role, key, .. }) = &**change {
        Some((*role, key.as_str()))
    } else {
        None
    }
}
