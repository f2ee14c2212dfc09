//! An unfinished session of an application.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::children::{Child, Parent};
use super::command::{AppEffect, Host, Start};
use super::extensions::SessionExtension;
use super::inbox::{Inbox, NEVER};
use super::journal::{ChildOutcome, Failures, Journal, LogLine, Question, Recovery, Retry, Signal};
use super::limits;
use super::payload::Payload;
use super::revision::{RevisionId, RevisionSpec};
use super::spread::Layout;
use super::summary::{BranchSummary, Status, StepSummary};
use crate::features::{Feature, Level};
use crate::ids::{EntryTime, Epoch, Generation, SessionId};
use crate::shared::Shared;

/// The estimated memory of one role of a network.
const PARTICIPANT_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct AppSession {
    #[serde(skip)]
    pub id: SessionId,
    pub generation: Generation,
    pub revision: RevisionId,
    /// The session's protocol, if it differs from the revision's.
    pub(super) network: Option<Shared<Network>>,
    /// A resize or upgrade that waits for a border.
    pub reshape: Option<Box<Reshape>>,
    pub(super) parent: Option<Parent>,
    pub(super) children: Vec<Child>,
    pub(super) seed: [u8; 16],
    pub(super) input: Payload,
    pub labels: BTreeMap<String, String>,
    pub started: EntryTime,
    /// The end of its delay.
    pub not_before: EntryTime,
    pub(super) deadline: Option<EntryTime>,
    pub phase: Phase,
    /// `None` if all its roles are on its home agent.
    pub(super) layout: Option<Box<Layout>>,
    /// Whether it counts against `max_concurrent`.
    pub(super) admitted: bool,
    /// Counts its assignments.
    pub epoch: Epoch,
    /// The number of reports applied in this epoch.
    pub(super) sequence: u64,
    /// The version of its [`Notices`](super::directive::Notices).
    pub(super) version: u64,
    pub(super) stop: Option<Box<Stop>>,
    /// Set from the request for a pause until the resume.
    pub(super) pause: Option<Box<Pause>>,
    pub roles: Vec<RoleState>,
    pub(super) timers: Vec<Timer>,
    /// The signals that no role has consumed yet.
    pub(super) signals: Vec<Signal>,
    pub(super) signalled: u64,
    /// The number of step outcomes so far.
    pub(super) steps: u64,
    /// Summaries of the steps before the roles' checkpoints.
    pub(super) past_steps: Vec<StepSummary>,
    pub(super) branches: Vec<BranchSummary>,
    pub(super) recoveries: Vec<Recovery>,
    pub(super) recovered: u64,
    /// The assignment that follows the last loss of an agent.
    pub(super) epoch_after_loss: Epoch,
    pub log: Log,
    /// An estimate of its memory.
    pub(super) bytes: u64,
    /// The size of its outputs in the history store.
    pub(super) spilled_bytes: u64,
    #[serde(skip)]
    pub extension: SessionExtension,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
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
pub(super) struct Stop {
    /// The session's final status, after its cleanup.
    pub(super) status: Status,
    pub(super) reason: String,
    pub(super) reached_children: bool,
    /// The session was stopped while paused for a violation, so cleanup starts even if the replay diverges.
    pub(super) cuts_replay: bool,
}

impl Stop {
    pub(super) fn new(status: Status, reason: String) -> Self {
        Stop { status, reason, reached_children: false, cuts_replay: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshape {
    /// Distinguishes this request from earlier ones.
    pub number: u64,
    pub revision: RevisionId,
    /// The target protocol, renumbered to the session's role ids.
    pub network: Shared<Network>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pause {
    pub(super) reason: String,
    pub(super) retry: Option<Retry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleState {
    pub(super) journal: Journal,
    pub(super) question: Option<Box<Question>>,
    pub outputs: Outputs,
}

/// A role's outputs. Older ones are in the history store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outputs {
    pub count: u64,
    /// The most recent outputs. The last one has the number `count`.
    pub recent: Vec<Payload>,
}

impl Outputs {
    /// The number of outputs before the recent ones.
    pub fn before(&self) -> u64 {
        self.count.saturating_sub(self.recent.len() as u64)
    }

    /// The recent outputs after a number, with their numbers.
    pub fn after(&self, after: u64) -> impl Iterator<Item = (u64, &Payload)> {
        (self.before() + 1..).zip(&self.recent).filter(move |(number, _)| *number > after)
    }
}

/// The most recent log lines of a session's roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    count: u64,
    bytes: u64,
    lines: VecDeque<LogLine>,
}

impl Log {
    /// Returns by how much the log has grown.
    pub(super) fn push(&mut self, line: LogLine) -> u64 {
        let before = self.bytes;
        self.count += 1;
        self.bytes += line.bytes() as u64;
        self.lines.push_back(line);
        while self.bytes > limits::LOG_BYTES as u64
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes = self.bytes.saturating_sub(oldest.bytes() as u64);
        }
        self.bytes.saturating_sub(before)
    }

    /// The lines after a number, with their numbers.
    pub fn after(&self, after: u64) -> impl Iterator<Item = (u64, &LogLine)> {
        let first = self.count.saturating_sub(self.lines.len() as u64) + 1;
        (first..).zip(&self.lines).filter(move |(number, _)| *number > after)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timer {
    pub(super) role: RoleId,
    pub(super) key: String,
    pub(super) due: EntryTime,
    pub(super) fired: bool,
    pub(super) outcome: Option<Box<ChildOutcome>>,
}

impl AppSession {
    pub(super) fn new(
        start: &Start,
        generation: Generation,
        (revision, spec): (RevisionId, &RevisionSpec),
        now: EntryTime,
    ) -> Self {
        let not_before = EntryTime(now.0.saturating_add(start.delay_ms));
        let network = start.network.as_ref().map(|(_, network)| network.clone());
        let roles = network.as_ref().unwrap_or(&spec.network).roles.len();
        let mut session = AppSession {
            id: start.id.clone(),
            generation,
            revision,
            network,
            reshape: None,
            parent: None,
            children: Vec::new(),
            seed: start.seed,
            input: start.input.clone(),
            labels: start.labels.clone(),
            started: now,
            not_before,
            deadline: start.timeout_ms.or(spec.timeout_ms).map(|ms| EntryTime(not_before.0.saturating_add(ms))),
            phase: Phase::Delayed,
            layout: None,
            admitted: false,
            epoch: Epoch(0),
            sequence: 0,
            version: 0,
            stop: None,
            pause: None,
            roles: vec![RoleState::default(); roles],
            timers: Vec::new(),
            signals: Vec::new(),
            signalled: 0,
            steps: 0,
            past_steps: Vec::new(),
            branches: Vec::new(),
            recoveries: Vec::new(),
            recovered: 0,
            epoch_after_loss: Epoch(0),
            log: Log::default(),
            bytes: 0,
            spilled_bytes: 0,
            extension: SessionExtension { workflow: spec.extension.workflow.clone(), ..SessionExtension::default() },
        };
        session.join_trace(start.extension.trace.as_ref());
        session.join_flow(start, spec);
        session.measure();
        session
    }

    /// The session's protocol, at its sizes. `spec` is that of its revision.
    pub fn network<'a>(&'a self, spec: &'a RevisionSpec) -> &'a Shared<Network> {
        self.network.as_ref().unwrap_or(&spec.network)
    }

    /// Whether a signal with this label waits for the role to send it.
    pub fn has_buffered(&self, role: RoleId, label: &str) -> bool {
        self.signals.iter().any(|signal| signal.role == role && signal.label == label)
    }

    /// The revision that it runs, and the one to which it is about to move.
    pub(super) fn revisions(&self) -> [Option<RevisionId>; 2] {
        [Some(self.revision), self.reshape.as_ref().map(|reshape| reshape.revision).filter(|id| *id != self.revision)]
    }

    pub fn host(&self) -> Option<&Host> {
        match &self.phase {
            Phase::Running(host) => Some(host),
            _ => None,
        }
    }

    /// Begins a new epoch on an agent.
    pub(super) fn assign(&mut self, host: &Host, level: Level) {
        self.epoch.0 += 1;
        (self.phase, self.sequence) = (Phase::Running(host.clone()), 0);
        self.extension.relocations = None;
        if level.has(Feature::Extensions) {
            (self.extension.rollbacks, self.extension.level) = (self.rollbacks(), level);
        }
    }

    /// The next time at which the leader has to wake it.
    pub(super) fn due(&self) -> Option<EntryTime> {
        let deadline = self.deadline.filter(|_| self.stop.is_none());
        let other = match self.phase {
            Phase::Delayed => Some(self.not_before),
            Phase::Running(_) | Phase::Waiting => {
                self.timers.iter().filter(|timer| !timer.fired && timer.due != NEVER).map(|timer| timer.due).min()
            }
            Phase::Queued | Phase::Ready | Phase::Paused => None,
        };
        let child = (self.requested_children() > 0).then_some(self.started).or(self.child_retry_time());
        deadline.into_iter().chain(other).chain(child).min()
    }

    /// Announces a change of the session's notices: sends its agent a directive, or makes a waiting session ready for an agent.
    pub(super) fn notify(&mut self, effects: &mut Vec<AppEffect>) {
        self.version += 1;
        match &self.phase {
            Phase::Running(host) => effects.push(AppEffect::Direct { host: host.clone(), session: self.generation }),
            Phase::Waiting => self.phase = Phase::Ready,
            Phase::Delayed | Phase::Queued | Phase::Ready | Phase::Paused => {}
        }
    }

    /// Begins a graceful stop. It overrides a pause, because cleanup has to run.
    pub(super) fn stop(&mut self, status: Status, reason: String, level: Level, effects: &mut Vec<AppEffect>) {
        let stop = self.stop.get_or_insert(Box::new(Stop::new(status, reason)));
        stop.cuts_replay |= self.roles.iter().any(|role| role.journal.failures.is_violation);
        self.lift_pause();
        if self.phase == Phase::Paused {
            // A restored session has steps to compensate before it was ever admitted.
            self.phase = if self.admitted || !level.has(Feature::Extensions) { Phase::Ready } else { Phase::Delayed };
        }
        self.notify(effects);
    }

    pub(super) fn note_branch(&mut self, branch: BranchSummary) {
        if self.branches.len() >= limits::SUMMARY_ENTRIES {
            self.branches.remove(0);
        }
        self.branches.push(branch);
    }

    /// Ends a pause, after which the roles' failures are counted from zero.
    pub(super) fn lift_pause(&mut self) -> Option<Box<Pause>> {
        let pause = self.pause.take()?;
        self.extension.rollbacks.iter_mut().for_each(|rollbacks| rollbacks.give_consent());
        self.roles.iter_mut().for_each(|role| role.journal.failures = Failures::default());
        Some(pause)
    }

    /// Deletes failed outcomes of a role, so that their steps run again.
    pub(super) fn retract(&mut self, role: RoleId, steps: &[u64]) {
        let Some(RoleState { journal, .. }) = self.roles.get_mut(role.index()) else { return };
        if self.extension.level.has(Feature::Extensions) {
            self.extension.reruns.note(role, journal, steps);
        }
        journal.retract(steps);
    }

    pub(super) fn log_error(&mut self, text: String, time: EntryTime) {
        self.bytes += self.log.push(LogLine { time, role: RoleId(0), level: "error".to_owned(), text });
    }

    pub(super) fn note_recovery(&mut self, recovery: Recovery) {
        self.recovered += 1;
        if self.recoveries.len() >= limits::SUMMARY_ENTRIES {
            self.recoveries.remove(0);
        }
        self.recoveries.push(recovery);
    }

    /// Recomputes [`AppSession::bytes`]. Between calls it only grows.
    pub(super) fn measure(&mut self) {
        let roles = self.roles.iter().map(|role| size_of::<RoleState>() + role.journal.bytes());
        let outputs = self.roles.iter().flat_map(|role| &role.outputs.recent).map(Payload::size);
        let signals = self.signals.iter().map(|signal| signal.payload.size());
        let network = self.network.as_ref().map_or(0, |network| network.roles.len() * PARTICIPANT_BYTES);
        // The estimate is replicated, so it must not depend on the fields that this build has added.
        let own = size_of::<Self>() - size_of::<SessionExtension>() + self.input.size() + network;
        let own = own + self.extension.rollbacks.as_ref().map_or(0, |rollbacks| rollbacks.bytes());
        let own = own + self.inbox().map_or(0, Inbox::bytes);
        let own = own + self.extension.timeline.bytes();
        self.bytes = (own + roles.chain(outputs).chain(signals).sum::<usize>()) as u64 + self.log.bytes;
    }
}
