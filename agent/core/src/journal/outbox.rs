//! Queues the frames that the agent sends to one role instance, in order. Each waits until the records that it depends on are durable.

use std::collections::VecDeque;

use bytes::Bytes;
use rekindle_model::journal::StepOutcome;
use rekindle_model::limits::VALUE_BYTES;
use rekindle_wire::frames::ToWorker;
use rekindle_wire::grants::Tenure;

use super::{Reporter, Ticket};

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    frames: VecDeque<(Ticket, ToWorker, Bytes)>,
    written: u64,
    written_runs: u64,
    /// The count in the instance's last frame, if that was `idle`.
    seen: Option<u64>,
    pub(crate) idle: bool,
    /// The count in the instance's last frame, if that was `stalled`. It is then idle only while it replays.
    stalled: Option<u64>,
    /// The number of frames up to the last one that repeats an event.
    replayed: u64,
}

impl Outbox {
    pub(crate) fn write(&mut self, header: ToWorker) {
        self.write_after(Ticket::default(), header, Bytes::new());
    }

    pub(crate) fn write_after(&mut self, ticket: Ticket, header: ToWorker, body: Bytes) {
        self.idle = false;
        self.frames.push_back((ticket, header, body));
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.frames.shrink_to_fit();
    }

    /// The number of frames that wait to be written.
    pub(crate) fn queued(&self) -> usize {
        self.frames.len()
    }

    /// Writes a frame ahead of all but the first `queued` of the waiting ones.
    pub(crate) fn write_ahead(&mut self, queued: usize, header: ToWorker) {
        self.idle = false;
        self.frames.insert(queued, (Ticket::default(), header, Bytes::new()));
    }

    /// The next frame that may be written.
    pub(crate) fn next_frame(&mut self, reporter: &Reporter) -> Option<(ToWorker, Bytes)> {
        let (_, header, body) = self.frames.pop_front_if(|(ticket, ..)| reporter.is_durable(*ticket))?;
        self.written += 1;
        self.written_runs += u64::from(matches!(header, ToWorker::Run { .. }));
        Some((header, body))
    }

    /// Replaces a large body of a waiting `result` frame with the value of this copy of its outcome.
    pub(crate) fn replace_result(&mut self, outcome: &StepOutcome) {
        for (_, header, body) in self.frames.iter_mut().filter(|(.., body)| body.len() > VALUE_BYTES) {
            if let ToWorker::Result { order, content_type, .. } = header
                && *order == outcome.order
            {
                content_type.clone_from(&outcome.value.content_type);
                body.clone_from(&outcome.value.data);
            }
        }
    }

    /// Whether the `run` frame of a step has not left the agent.
    pub(crate) fn withholds_run(&self, step: u64) -> bool {
        self.frames.iter().any(|(_, header, _)| matches!(header, ToWorker::Run { request, .. } if *request == step))
    }

    pub(crate) fn withheld_runs(&self) -> usize {
        self.frames.iter().filter(|(_, header, _)| matches!(header, ToWorker::Run { .. })).count()
    }

    /// The requests whose `run` frames have not left the agent.
    pub(crate) fn into_runs(self) -> impl Iterator<Item = u64> {
        self.frames.into_iter().filter_map(|(_, header, _)| match header {
            ToWorker::Run { request, .. } => Some(request),
            _ => None,
        })
    }

    /// The place, `request` and `unknown` of each `run` frame after the last one with a grant.
    pub(crate) fn ungranted_runs(&self) -> Vec<(usize, u64, bool)> {
        let granted =
            self.frames.iter().rposition(|(_, header, _)| matches!(header, ToWorker::Run { tenure: Some(_), .. }));
        let later = self.frames.iter().enumerate().skip(granted.map_or(0, |at| at + 1));
        let runs = later.filter_map(|(at, (_, header, _))| match header {
            ToWorker::Run { request, unknown, .. } => Some((at, *request, *unknown)),
            _ => None,
        });
        runs.collect()
    }

    /// Adds a grant to a `run` frame, which then also waits for this ticket.
    pub(crate) fn grant_run(&mut self, at: usize, ticket: Ticket, grant: Tenure) {
        if let Some((awaited, ToWorker::Run { tenure, .. }, _)) = self.frames.get_mut(at) {
            *awaited = ticket.max(*awaited);
            *tenure = Some(Box::new(grant));
        }
    }

    /// Updates the idle flag. `seen` is the frame count of an `idle` frame, or `None` for any other frame.
    pub(crate) fn set_idle(&mut self, seen: Option<u64>) {
        self.idle = self.frames.is_empty() && seen == Some(self.written);
        (self.seen, self.stalled) = (seen, None);
    }

    /// Handles `stalled`.
    pub(crate) fn set_stalled(&mut self, seen: u64, is_replaying: bool) {
        self.set_idle(is_replaying.then_some(seen));
        self.stalled = Some(seen);
    }

    /// Whether the instance can make no progress until it gets a frame, or a timeout of its language expires.
    pub(crate) fn awaits_only_timeouts(&self) -> bool {
        self.frames.is_empty() && self.stalled == Some(self.written)
    }

    /// Notes that the replay has passed an event, and whether that was its last.
    pub(crate) fn note_replayed(&mut self, is_last: bool) {
        self.replayed = self.written + self.frames.len() as u64;
        if is_last && self.stalled.is_some() {
            (self.idle, self.seen) = (false, None);
        }
    }

    /// Whether an instance that had handled so many frames had yet to see a part of its replay.
    pub(crate) fn has_unseen_replay(&self, seen: u64) -> bool {
        seen < self.replayed
    }

    /// Whether an instance that is never sent its `run` frames has handled all others.
    pub(crate) fn is_idle_without_runs(&self) -> bool {
        self.seen == Some(self.written - self.written_runs)
    }
}
