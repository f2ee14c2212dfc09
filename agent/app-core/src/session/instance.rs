//! The agent's state for one instance of a role: its pending requests, and its queued frames in both directions.

use std::collections::VecDeque;

use bytes::Bytes;
use rekindle_statemachine::apps::inbox::{Listener, Note};
use rekindle_statemachine::apps::journal::{Attempt, ChildRequest};
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::trace::TraceContext;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{CREDIT_BYTES, CallInfo, ToWorker};

use super::compensation::Compensation;
use super::dependencies::OutageState;
use super::inheritance::Marks;
use super::permits::Limited;
use super::receives::Receive;
use super::relocation::Relocation;
use super::reporter::{Reporter, Ticket};
use crate::handover::Expected;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Instance {
    /// The instance's actions that need no answer, in order.
    pub(super) actions: VecDeque<Action>,
    pub(super) receives: Vec<Receive>,
    pub(super) sleeps: Vec<Sleep>,
    pub(super) steps: Vec<Step>,
    /// The steps that failed since the instance last requested or sent anything. They are the likely cause if it raises an exception next.
    pub(super) failed_steps: Vec<FailedStep>,
    /// Keys of the timers that it abandoned during replay.
    pub(super) abandoned: Vec<String>,
    /// Outgoing frames, in order; each waits until its ticket is durable.
    outbox: VecDeque<(Ticket, ToWorker, Bytes)>,
    written: u64,
    idle: bool,
    /// The credit that the instance has used and that has not been returned.
    pub(super) spent: u64,
    pub(super) checkpoint_requested: bool,
    pub(super) cancel: Cancel,
    /// Since when its session has been stopping.
    pub(super) stopping_since: Option<EntryTime>,
    /// The role has returned, and the instance stays for its compensations.
    pub(super) has_returned: bool,
    /// The instance has checkpointed at a border, and its later actions wait for a resize or upgrade.
    pub(super) held: bool,
    /// The runtime has ended its round, or interrupted its steps.
    pub(super) is_abandoned: bool,
    /// Set if it has to leave its process.
    pub(super) relocation: Option<Relocation>,
    /// An operator has asked to restart its role, which is nondeterministic. It is held at its next checkpoint for that.
    pub(super) awaits_restart: bool,
    /// A role that it relies on is down, so neither it nor its steps start.
    pub(super) awaits_provider: bool,
    pub(super) outage_state: OutageState,
    /// The role's journal has been truncated, so the outcomes of the instance's running steps are not recorded as events.
    pub(super) is_rolled_back: bool,
    /// An earlier instance may have streamed items past the position where this one's replay ends. They have to be retracted.
    pub(super) retracts_stream: bool,
    /// Set if it only compensates a step.
    pub(super) compensation: Option<Box<Compensation>>,
    /// Set if it may outlive the session's agent.
    pub(super) marks: Option<Box<Marks>>,
    /// The answer that an inherited instance must get next, while it catches up.
    pub(super) expects: Option<Expected>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cancel {
    #[default]
    NotSent,
    Sent,
    Confirmed,
}

#[derive(Debug)]
pub(super) enum Action {
    Send {
        to: String,
        label: String,
        payload: Payload,
        digest: u64,
        /// The number of receivers. A multicast is queued as one action per member.
        copies: usize,
        /// The line of the app that sends, if the worker has named it.
        place: Option<String>,
    },
    Output(Payload),
    Stream(Payload),
    /// `abandoned` are the timers that the role had stopped waiting for.
    Checkpoint {
        state: Payload,
        abandoned: Vec<Sleep>,
    },
    LocalCheckpoint(Payload),
    Note(Box<Note>),
    Log {
        level: String,
        text: String,
    },
    Done {
        result: Payload,
        compensations: bool,
        error: Option<String>,
    },
}

impl Action {
    /// Whether the journal has no event for it.
    pub(super) fn is_unrecorded(&self) -> bool {
        matches!(
            self,
            Action::Stream(_)
                | Action::Checkpoint { .. }
                | Action::LocalCheckpoint(_)
                | Action::Log { .. }
                | Action::Note(_)
        )
    }
}

#[derive(Debug)]
pub(super) struct Sleep {
    pub(super) request: u64,
    pub(super) key: String,
    /// `None` once the wait is registered with the cluster, or if another request registers it.
    pub(super) cause: Option<Cause>,
    pub(super) is_child: bool,
    /// Set if a signal ends it too.
    pub(super) listen: Option<Box<Listen>>,
}

#[derive(Debug)]
pub(super) struct Listen {
    pub(super) listener: Listener,
    /// The role has stopped waiting for the signal.
    pub(super) is_withdrawn: bool,
}

/// The event that ends a [`Sleep`].
#[derive(Debug)]
pub(super) enum Cause {
    Timer { duration_ms: u64 },
    Child(Box<ChildRequest>, Option<TraceContext>),
    Signal(Box<Note>),
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) request: u64,
    pub(super) attempt: Attempt,
    pub(super) begin: bool,
    pub(super) compensates: Option<u64>,
    pub(super) grace_ms: Option<u64>,
    pub(super) timeout_ms: Option<u64>,
    pub(super) call: Option<Box<CallInfo>>,
    /// Its arguments, for display.
    pub(super) shown: String,
    pub(super) limited: Option<Limited>,
    /// Set once it may run.
    pub(super) granted: Option<Grant>,
    pub(super) streamed: u64,
    /// When its `run` frame left the agent.
    pub(super) started: Option<EntryTime>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FailedStep {
    pub(super) order: u64,
    /// Whether running it again needs no operator's consent.
    pub(super) is_repeatable: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) unknown: bool,
    pub(super) time: EntryTime,
}

impl Instance {
    pub(super) fn pending(&self) -> usize {
        self.receives.len() + self.sleeps.len() + self.steps.len()
    }

    /// Whether it waits for messages and for nothing else.
    pub(super) fn only_receives(&self) -> bool {
        !self.receives.is_empty() && self.pending() == self.receives.len() && self.actions.is_empty()
    }

    /// Whether it has saved the checkpoint at which it leaves its process.
    pub(super) fn has_stopped(&self) -> bool {
        self.relocation.as_ref().is_some_and(Relocation::has_stopped)
    }

    /// Makes the instance leave its process by `deadline`, because its agent is draining.
    pub(super) fn evacuate(&mut self, relocation: impl FnOnce() -> Relocation, deadline: EntryTime) {
        self.checkpoint_requested &= self.relocation.is_some();
        self.relocation.get_or_insert_with(relocation).deadline.get_or_insert(deadline);
    }

    pub(super) fn evacuation_deadline(&self) -> Option<EntryTime> {
        self.relocation.as_ref()?.deadline
    }

    pub(super) fn is_out_of_credit(&self) -> bool {
        self.spent >= CREDIT_BYTES
    }

    pub(super) fn awaits_permit(&self) -> bool {
        self.steps.iter().any(|step| step.limited.is_some() && step.granted.is_none())
    }

    pub(super) fn runs_a_step(&self) -> bool {
        self.steps.iter().any(|step| step.granted.is_some())
    }

    /// When the steps that delay its `cancel` are interrupted. `None` if there are none, or if one has to finish.
    pub(super) fn interruption_time(&self) -> Option<EntryTime> {
        let since = self.stopping_since.filter(|_| self.cancel == Cancel::NotSent && self.runs_a_step())?;
        let mut running = self.steps.iter().filter(|step| step.granted.is_some());
        let grace_ms = running.try_fold(0, |longest, step| Some(step.grace_ms?.max(longest)))?;
        Some(EntryTime(since.0.saturating_add(grace_ms)))
    }

    pub(super) fn forget_requests(&mut self) {
        self.receives.clear();
        self.sleeps.clear();
        self.steps.clear();
    }

    pub(super) fn send_cancel(&mut self, reason: String) {
        self.forget_requests();
        self.actions.retain(|action| matches!(action, Action::Done { compensations: false, .. }));
        (self.cancel, self.has_returned) = (Cancel::Sent, false);
        self.write(ToWorker::Cancel { reason });
    }

    pub(super) fn write(&mut self, header: ToWorker) {
        self.write_after(Ticket::default(), header, Bytes::new());
    }

    pub(super) fn write_after(&mut self, ticket: Ticket, header: ToWorker, body: Bytes) {
        self.idle = false;
        self.outbox.push_back((ticket, header, body));
    }

    /// The number of frames that wait to be written.
    pub(super) fn queued(&self) -> usize {
        self.outbox.len()
    }

    /// Writes a frame ahead of all but the first `queued` of the waiting ones.
    pub(super) fn write_ahead(&mut self, queued: usize, header: ToWorker) {
        self.outbox.insert(queued, (Ticket::default(), header, Bytes::new()));
    }

    /// The next frame that may be written.
    pub(super) fn next_frame(&mut self, reporter: &Reporter) -> Option<(ToWorker, Bytes)> {
        let (_, header, body) = self.outbox.pop_front_if(|(ticket, ..)| reporter.is_durable(*ticket))?;
        self.written += 1;
        Some((header, body))
    }

    pub(super) fn note_start(&mut self, request: u64, now: EntryTime) {
        if let Some(step) = self.steps.iter_mut().find(|step| step.request == request) {
            step.started = Some(now);
        }
    }

    /// Whether the `run` frame of a step has not left the agent.
    pub(super) fn withholds_run(&self, step: u64) -> bool {
        self.outbox.iter().any(|(_, header, _)| matches!(header, ToWorker::Run { request, .. } if *request == step))
    }

    /// Updates the idle flag. `seen` is the frame count of an `idle` frame, or `None` for any other frame.
    pub(super) fn set_idle(&mut self, seen: Option<u64>) {
        self.idle = self.outbox.is_empty() && seen == Some(self.written);
    }

    /// Whether the instance can make no progress until the agent sends it a frame.
    pub(super) fn is_idle(&self) -> bool {
        self.idle && !self.held && !self.has_stopped() && !self.runs_a_step()
    }
}
