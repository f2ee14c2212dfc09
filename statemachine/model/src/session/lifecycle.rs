//! Defines the phases and statuses of a session, and its stored start time, deadline, pause and request to stop.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::holds::{Hold, HoldCause, Holds};
use crate::cluster::leases::Host;
use crate::ids::EntryTime;

/// The reason of a cancellation for which the client has given none.
pub const CANCELLED_BY_CLIENT: &str = "cancelled by a client";

/// A session's phase, and the times and requests that change it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    pub started: EntryTime,
    /// The end of its delay. Once it has run, the time at which its roles' logical clocks start.
    pub not_before: EntryTime,
    pub deadline: Option<EntryTime>,
    pub phase: Phase,
    /// Whether it counts against `max_concurrent`.
    pub admitted: bool,
    pub stop: Option<Box<Stop>>,
    /// Set from the request for a pause until the resume.
    pub pause: Option<Box<Pause>>,
    /// `None` while it would be empty.
    pub holds: Option<Box<Holds>>,
}

impl Lifecycle {
    pub fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    pub fn holds(&self) -> &[Hold] {
        self.holds.as_ref().map_or(&[], |holds| &holds.placed)
    }

    pub fn repair_hold(&self) -> Option<&Hold> {
        self.holds().iter().find(|hold| hold.cause == HoldCause::Repair)
    }

    pub fn change_holds(&mut self, change: impl FnOnce(&mut Holds)) {
        change(self.holds.get_or_insert_default());
        self.holds.take_if(|holds| **holds == Holds::default());
    }

    /// Whether it has a pause or a hold. Its agent may not have released it yet.
    pub fn is_halted(&self) -> bool {
        self.pause.is_some() || !self.holds().is_empty()
    }

    /// The reason of its own pause, or else of a hold.
    pub fn pause_reason(&self) -> Option<String> {
        let own = self.pause.as_ref().map(|pause| pause.reason.clone());
        own.or_else(|| self.repair_hold().or(self.holds().first()).map(Hold::reason))
    }

    /// Stops its timeout until its resume.
    pub fn suspend_timeout(&mut self, now: EntryTime) {
        if let Some(deadline) = self.deadline.take() {
            self.change_holds(|holds| holds.timeout_ms = Some(deadline.0.saturating_sub(now.0)));
        }
    }

    pub fn resume(&mut self) {
        if self.phase == Phase::Paused && self.holds().is_empty() {
            self.phase = if self.admitted { Phase::Ready } else { Phase::Delayed };
        }
    }

    /// Extends its delay. Its timeout counts from the end of the delay.
    pub fn postpone(&mut self, until: EntryTime) {
        let extension = until.0.saturating_sub(self.not_before.0);
        self.not_before.0 += extension;
        self.deadline = self.deadline.map(|deadline| EntryTime(deadline.0.saturating_add(extension)));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Delayed,
    /// Waits for `max_concurrent` or `max_concurrent_per_key`.
    Queued,
    /// Waits for an agent.
    Ready,
    Running(Host),
    /// Waits for a timer or a signal, on no agent.
    Waiting,
    Paused,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The session's final status, after its cleanup.
    pub status: Status,
    pub reason: String,
    pub reached_children: bool,
    /// The session was stopped while paused for a violation, so cleanup starts even if the replay diverges.
    pub cuts_replay: bool,
}

impl Stop {
    pub fn new(status: Status, reason: String) -> Self {
        Stop { status, reason, reached_children: false, cuts_replay: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub reason: String,
    pub retry: Option<Retry>,
}

/// Failed steps that run again when their session is resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    pub role: RoleId,
    /// The `order` of each outcome.
    pub steps: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Delayed,
    Queued,
    Running,
    Waiting,
    Paused,
    Completed,
    Failed,
    Cancelled,
    TimedOut,
    Terminated,
}

impl Status {
    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Status::Delayed => "delayed",
            Status::Queued => "queued",
            Status::Running => "running",
            Status::Waiting => "waiting",
            Status::Paused => "paused",
            Status::Completed => "completed",
            Status::Failed => "failed",
            Status::Cancelled => "cancelled",
            Status::TimedOut => "timed_out",
            Status::Terminated => "terminated",
        }
    }

    pub fn of(phase: &Phase) -> Self {
        match phase {
            Phase::Delayed => Status::Delayed,
            Phase::Queued | Phase::Ready => Status::Queued,
            Phase::Running(_) => Status::Running,
            Phase::Waiting => Status::Waiting,
            Phase::Paused => Status::Paused,
        }
    }
}
