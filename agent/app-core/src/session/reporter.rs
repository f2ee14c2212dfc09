//! Batches a session's records into reports for the log. One report is in flight at a time, and records are queued until something needs
//! them to be durable, so that a short session costs few entries.

use std::collections::VecDeque;

use rekindle_statemachine::apps::journal::{Event, Record, Report};
use rekindle_statemachine::ids::{EntryTime, Epoch, Generation};

use super::timeline::Recorder;

/// Records are reported once they have this size, and a report is cut at about this size.
const REPORT_BYTES: usize = 256 << 10;
/// With this many bytes queued, roles wait for the log or the blob store.
const BACKPRESSURE_BYTES: usize = 8 << 20;
/// How long a record that is only for display may wait.
const DISPLAY_DELAY_MS: u64 = 100;

/// A position in the sequence of records, which covers all records up to it. The default covers none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Reporter {
    session: Generation,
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
    pub(super) timeline: Recorder,
}

impl Reporter {
    pub(super) fn new(session: Generation, epoch: Epoch, sequence: u64, timeline: Recorder) -> Self {
        let none = Ticket::default();
        let (queue, queued_bytes, in_flight, flush_at) = (VecDeque::new(), 0, None, None);
        let (pushed, durable, needed, choice) = (none, none, none, none);
        Reporter {
            session,
            epoch,
            sequence,
            queue,
            queued_bytes,
            in_flight,
            pushed,
            durable,
            needed,
            choice,
            flush_at,
            timeline,
        }
    }

    /// Adds a record that goes with the next report.
    pub(super) fn push(&mut self, record: Record) {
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
    pub(super) fn push_now(&mut self, record: Record) -> Ticket {
        self.push(record);
        self.flush()
    }

    /// Adds a record that is only for display, and reports it within [`DISPLAY_DELAY_MS`].
    pub(super) fn push_soon(&mut self, record: Record, now: EntryTime) {
        self.push(record);
        self.flush_at.get_or_insert(EntryTime(now.0 + DISPLAY_DELAY_MS));
    }

    pub(super) fn flush(&mut self) -> Ticket {
        self.needed = self.pushed;
        self.pushed
    }

    /// Marks the last record as a choice: if it were lost, a replay might decide differently.
    pub(super) fn mark_choice(&mut self) {
        self.choice = self.pushed;
    }

    /// Reports every choice so far.
    pub(super) fn flush_choices(&mut self) -> Ticket {
        self.needed = self.needed.max(self.choice);
        self.choice
    }

    /// The ticket that covers all records so far.
    pub(super) fn last(&self) -> Ticket {
        self.pushed
    }

    pub(super) fn is_durable(&self, ticket: Ticket) -> bool {
        ticket <= self.durable
    }

    pub(super) fn is_drained(&self) -> bool {
        self.durable == self.pushed
    }

    pub(super) fn is_behind(&self) -> bool {
        self.in_flight.is_some() && self.queued_bytes >= BACKPRESSURE_BYTES
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.flush_at
    }

    pub(super) fn in_flight(&self) -> Option<&Report> {
        self.in_flight.as_ref()
    }

    /// The next report, if one is due and none is in flight.
    pub(super) fn next(&mut self, now: EntryTime) -> Option<Report> {
        if self.flush_at.take_if(|at| *at <= now).is_some() {
            self.flush();
        }
        if self.in_flight.is_some() || (self.needed <= self.durable && self.queued_bytes < REPORT_BYTES) {
            return None;
        }
        // Nothing may follow the last record.
        if !matches!(self.queue.back(), Some(Record::Release(_) | Record::Finish { .. })) {
            self.enqueue_timeline();
        }
        // Checkpoints that rely on each other, and a question with its receive, are applied together or not at all.
        let continues = |last: Option<&Record>, next: &Record| {
            matches!(
                (last, next),
                (Some(Record::Checkpoint { .. }), Record::Checkpoint { .. })
                    | (_, Record::Question { .. } | Record::Timeline { .. })
            )
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        while let Some(record) = self.queue.pop_front_if(|next| bytes < REPORT_BYTES || continues(records.last(), next))
        {
            bytes += record.bytes();
            records.push(record);
        }
        self.queued_bytes -= bytes;
        self.flush_at = self.flush_at.filter(|_| !self.queue.is_empty());
        self.sequence += 1;
        self.in_flight = Some(Report { session: self.session, epoch: self.epoch, sequence: self.sequence, records });
        self.in_flight.clone()
    }

    pub(super) fn acknowledge(&mut self, sequence: u64) {
        if let Some(report) = self.in_flight.take_if(|report| report.sequence == sequence) {
            self.durable.0 += report.records.len() as u64;
        }
    }
}
