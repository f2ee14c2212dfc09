//! Defines `Report`, which tells a test what its session did and how it ended, and builds it from the frames of the `rekindle` binary.

use std::collections::BTreeMap;
use std::time::Duration;

use super::messages::{Ending, Findings, ValueKind};
use crate::client::Status;
use crate::error::Error;
use crate::payload::{Decode, Payload};

/// The run without a crash, which all other runs matched. A role of a child session is listed as `SESSION/ROLE`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report<O> {
    /// The session's result.
    pub result: O,
    /// Simulated time.
    pub elapsed: Duration,
    /// The values of [`Context::output`](crate::Context::output), by role.
    pub outputs: BTreeMap<String, Vec<Payload>>,
    /// The values of [`Context::stream`](crate::Context::stream), by role.
    pub streams: BTreeMap<String, Vec<Payload>>,
    /// The values of [`Context::publish`](crate::Context::publish), in order.
    pub published: Vec<Payload>,
    /// The replies to requests, in order.
    pub replies: Vec<Payload>,
    /// The sender, the receiver and the label of each message.
    pub messages: Vec<[String; 3]>,
    /// A description of each event, by role. [`Test::crash_at`](super::Test::crash_at) and [`Test::kill`](super::Test::kill) count these.
    pub events: BTreeMap<String, Vec<String>>,
    /// The session's labels at its end.
    pub labels: BTreeMap<String, String>,
    /// The warnings about mocks, and those in the session's log.
    pub warnings: Vec<String>,
    /// The number of runs with a crash.
    pub crashes: usize,
    /// The number of further runs, which were not compared because the crash left the outcome of a step unknown.
    pub inconclusive: usize,
    /// The names of the steps whose effects a rollback has left behind.
    pub orphaned_steps: Vec<String>,
    /// The same for each run with a crash that had any, by a description of the crash.
    pub crash_orphans: BTreeMap<String, Vec<String>>,
    /// The branches of the protocol that no run took, each described by its first message.
    pub untaken_branches: Vec<String>,
    /// The runs of [`Test::cancel_everywhere`](super::Test::cancel_everywhere).
    pub cancellations: Vec<Outcome>,
    /// The messages that each [played](super::Test::play) role has received.
    pub received: Received,
    /// The number of runs without a crash or a cancellation.
    pub runs: usize,
    /// Describes what the bounds of [`Test::explore`](super::Test::explore) have left out.
    pub unexplored: Vec<String>,
}

/// The sender, the label and the payload of each message, by the played role or member that has received it.
pub type Received = BTreeMap<String, Vec<(String, String, Payload)>>;

/// How one run has ended.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// What a role waited for when [`Test::cancel_everywhere`](super::Test::cancel_everywhere) cancelled the run, if it did.
    pub point: Option<String>,
    /// The session's final state.
    pub status: Status,
    /// Why it has not completed.
    pub reason: String,
    /// Its result, if it has completed.
    pub result: Payload,
    /// The names of the steps whose effects are left behind, and of a cleanup's steps that were omitted.
    pub orphaned_steps: Vec<String>,
    /// The labels that each played role has chosen, as [`Test::choose`](super::Test::choose) takes them.
    pub choices: BTreeMap<String, Vec<String>>,
    /// The messages that each played role has received.
    pub received: Received,
}

impl Outcome {
    pub(super) fn new(ending: Ending, result: Payload, received: Received) -> Self {
        let Ending { point, status, reason, orphaned_steps, choices } = ending;
        let status = match status.as_str() {
            "completed" => Status::Completed,
            "cancelled" => Status::Cancelled,
            "timed_out" => Status::TimedOut,
            _ => Status::Failed,
        };
        Outcome { point, status, reason, result, orphaned_steps, choices, received }
    }
}

/// The parts of a report that precede the binary's findings.
#[derive(Default)]
pub(super) struct Values {
    result: Payload,
    outputs: BTreeMap<String, Vec<Payload>>,
    streams: BTreeMap<String, Vec<Payload>>,
    published: Vec<Payload>,
    replies: Vec<Payload>,
    pub(super) warnings: Vec<String>,
    pub(super) cancellations: Vec<Outcome>,
    pub(super) received: Received,
}

impl Values {
    pub(super) fn add(&mut self, kind: &ValueKind, role: String, value: Payload) {
        match kind {
            ValueKind::Result => self.result = value,
            ValueKind::Output => self.outputs.entry(role).or_default().push(value),
            ValueKind::Stream => self.streams.entry(role).or_default().push(value),
            ValueKind::Published => self.published.push(value),
            ValueKind::Reply => self.replies.push(value),
        }
    }

    pub(super) fn into_report<O: Decode>(mut self, findings: Findings) -> Result<Report<O>, Error> {
        for (role, _) in &findings.events {
            self.outputs.entry(role.clone()).or_default();
            self.streams.entry(role.clone()).or_default();
        }
        Ok(Report {
            result: self.result.decode().map_err(|error| error.context("the session's result"))?,
            elapsed: Duration::from_millis(findings.elapsed_ms),
            outputs: self.outputs,
            streams: self.streams,
            published: self.published,
            replies: self.replies,
            messages: findings.messages,
            events: findings.events.into_iter().collect(),
            labels: findings.labels,
            warnings: self.warnings,
            crashes: findings.crashes,
            inconclusive: findings.inconclusive,
            orphaned_steps: findings.orphaned_steps,
            crash_orphans: findings.crash_orphans.into_iter().collect(),
            untaken_branches: findings.untaken_branches,
            cancellations: self.cancellations,
            received: self.received,
            runs: findings.runs,
            unexplored: findings.unexplored,
        })
    }
}
