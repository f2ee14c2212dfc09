//! An unfinished session of an application.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::children::Refused;
use super::children::{Child, Parent};
use super::command::{AppEffect, Host, Start};
use super::flow::SessionFlow;
use super::inbox::{Inbox, NEVER};
use super::journal::{ChildOutcome, Failures, Journal, LogLine, Question, Recovery, Retry, Signal};
use super::limits;
use super::payload::Payload;
use super::relocation::Relocations;
use super::reruns::Reruns;
use super::revision::{RevisionId, RevisionSpec};
use super::rollback::Rollbacks;
use super::spread::Layout;
use super::summary::{BranchSummary, Status, StepSummary};
use super::timeline::Timeline;
use super::trace::Traces;
use crate::features::{Feature, Level};
use crate::ids::{EntryTime, Epoch, Generation, SessionId};
use crate::shared::Shared;

/// The estimated memory of an empty session. Estimates are replicated, so this does not follow the size of the type.
const SESSION_BYTES: usize = 560;
/// The estimated memory of one role of a network.
const PARTICIPANT_BYTES: usize = 1 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppSession {
    pub id: SessionId,
    pub generation: Generation,
    pub revision: RevisionId,
    /// The session's protocol, if it differs from the revision's.
    pub(crate) network: Option<Shared<Network>>,
    /// A resize or upgrade that waits for a border.
    pub reshape: Option<Box<Reshape>>,
    pub(crate) parent: Option<Parent>,
    pub(crate) children: Vec<Child>,
    pub(crate) seed: [u8; 16],
    pub(crate) input: Payload,
    pub labels: BTreeMap<String, String>,
    pub started: EntryTime,
    /// The end of its delay.
    pub not_before: EntryTime,
    pub(crate) deadline: Option<EntryTime>,
    pub phase: Phase,
    /// `None` if all its roles are on its home agent.
    pub(crate) layout: Option<Box<Layout>>,
    /// Whether it counts against `max_concurrent`.
    pub(crate) admitted: bool,
    /// Counts its assignments.
    pub epoch: Epoch,
    /// The number of reports applied in this epoch.
    pub(crate) sequence: u64,
    /// The version of its [`Notices`](super::directive::Notices).
    pub(crate) version: u64,
    pub(crate) stop: Option<Box<Stop>>,
    /// Set from the request for a pause until the resume.
    pub(crate) pause: Option<Box<Pause>>,
    pub roles: Vec<RoleState>,
    pub(crate) timers: Vec<Timer>,
    /// The signals that no role has consumed yet.
    pub(crate) signals: Vec<Signal>,
    pub(crate) signalled: u64,
    /// The number of step outcomes so far.
    pub(crate) steps: u64,
    /// Summaries of the steps before the roles' checkpoints.
    pub(crate) past_steps: Vec<StepSummary>,
    pub(crate) branches: Vec<BranchSummary>,
    pub(crate) recoveries: Vec<Recovery>,
    pub(crate) recovered: u64,
    /// The assignment that follows the last loss of an agent.
    pub(crate) epoch_after_loss: Epoch,
    pub log: Log,
    /// An estimate of its memory.
    pub(crate) bytes: u64,
    /// The size of its outputs in the history store.
    pub(crate) spilled_bytes: u64,
    /// The prefix of the apps that it and its descendants may start as children.
    pub apps: String,
    /// The feature level at which it was last assigned, from level 6 on.
    pub level: Level,
    /// Whether the session began at level 6 or later. If so, a checkpoint changes the keys that a role generates, such as step keys, only
    /// if the role has used one since its previous checkpoint.
    pub stable_keys: bool,
    /// The last assignment that ended with an eviction.
    pub(crate) evicted: Option<Epoch>,
    pub(crate) reruns: Reruns,
    pub(crate) refused_children: Option<Box<Refused>>,
    pub rollbacks: Option<Box<Rollbacks>>,
    /// Children that a rollback has dropped and that must be cancelled. Empty between entries.
    pub(crate) dropped_children: Vec<Generation>,
    /// Empty for the app's own protocol.
    pub workflow: String,
    pub inbox: Option<Box<Inbox>>,
    pub timeline: Timeline,
    pub traces: Option<Box<Traces>>,
    pub(crate) flow: Option<Box<SessionFlow>>,
    pub(crate) relocations: Option<Box<Relocations>>,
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
pub(crate) struct Stop {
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
pub(crate) struct Pause {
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
pub(crate) struct Timer {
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
            seed: start.seed,
            input: start.input.clone(),
            labels: start.labels.clone(),
            started: now,
            not_before,
            deadline: start.timeout_ms.or(spec.timeout_ms).map(|ms| EntryTime(not_before.0.saturating_add(ms))),
            roles: vec![RoleState::default(); roles],
            workflow: spec.workflow.clone(),
            ..AppSession::default()
        };
        session.join_trace(start.trace.as_ref());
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
        self.relocations = None;
        if level.has(Feature::Extensions) {
            (self.rollbacks, self.level) = (self.rollbacks(), level);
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
        self.rollbacks.iter_mut().for_each(|rollbacks| rollbacks.give_consent());
        self.roles.iter_mut().for_each(|role| role.journal.failures = Failures::default());
        Some(pause)
    }

    /// Deletes failed outcomes of a role, so that their steps run again.
    pub(super) fn retract(&mut self, role: RoleId, steps: &[u64]) {
        let Some(RoleState { journal, .. }) = self.roles.get_mut(role.index()) else { return };
        if self.level.has(Feature::Extensions) {
            self.reruns.note(role, journal, steps);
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
        let own = SESSION_BYTES + self.input.size() + network;
        let own = own + self.rollbacks.as_ref().map_or(0, |rollbacks| rollbacks.bytes());
        let own = own + self.inbox().map_or(0, Inbox::bytes);
        let own = own + self.timeline.bytes();
        self.bytes = (own + roles.chain(outputs).chain(signals).sum::<usize>()) as u64 + self.log.bytes;
    }
}
