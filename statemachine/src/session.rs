//! The data of sessions and their roles.
//!
//! Invariants, which `Session::invariants_hold` checks
//! * `roles` is parallel to the protocol's roles and to the spec's;
//! * incarnations, the epoch and the revision only grow, across snapshots too;
//! * every agent in `orders` holds a lease, and every agent that runs a role of a live session is in `orders`;
//! * only while positions are gathered an order asks for any;
//! * no agent is given a role while another one may have a process of it;
//! * a role without an agent is done, or belongs to a session that gathers (and has failed) or restores (and is to be
//!   restarted);
//! * a paused session gathers or restores.

mod waits;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, Machine, RoleId};
use rekindle_protocol::recovery::line::Lost;
use rekindle_protocol::recovery::policy::{FailureKind, Retention};
use serde::{Deserialize, Serialize};

use crate::command::{ExternalMessage, FailureCause, Hold, Outcome, Version};
use crate::effect::Floor;
use crate::events::{SessionEvent, SessionEventKind};
use crate::ids::{
    AgentId, EntryTime, Epoch, Generation, Incarnation, ProtocolId, RecoveryNumber, SessionId, SessionSecret, StoreId,
    TableId,
};
use crate::limits;
use crate::outputs::Outputs;
use crate::questions::Questions;
use crate::recovery::{Ending, Gathering, Opening, Record, Recovery, Restoring};
use crate::saved::{Blob, BlobName, SavedRole, SavedState, SavedStep};
use crate::shared::Shared;
use crate::spec::SessionSpec;
use crate::steps::Steps;

pub(crate) use waits::BlockedState;

/// One running, or ended, instance of a protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The session's name.
    pub id: SessionId,
    /// Distinguishes sessions that reuse the name.
    pub generation: Generation,
    /// Authenticates the session's agents to each other. `None` if the session predates secrets.
    pub(crate) secret: Option<SessionSecret>,
    /// The protocol that the session follows.
    pub protocol: ProtocolId,
    /// The deployment settings.
    pub spec: SessionSpec,
    /// The start time.
    pub started: EntryTime,
    /// Whether the session is recovering, running or ended.
    pub phase: Phase,
    /// 1 at launch, incremented by each recovery.
    pub epoch: Epoch,
    /// The revision of the latest order; 0 before the first.
    pub revision: u64,
    /// One entry per role, in the protocol's order.
    pub roles: Vec<Role>,
    /// The most recent events, oldest first. At most [`limits::EVENTS`] are kept.
    pub events: VecDeque<SessionEvent>,
    /// The times of the failures that count against the restart budget, within its window.
    pub failures: Vec<EntryTime>,
    /// The most recent closed recoveries, including the launch (number 0), oldest first. Bounded by
    /// [`limits::RECOVERIES`].
    pub(crate) past: VecDeque<Recovery>,
    /// The id of the recovery table; `None` once the session has ended.
    pub(crate) table: Option<TableId>,
    /// The current order of each participating agent.
    pub(crate) orders: BTreeMap<AgentId, IssuedOrder>,
    /// The number of events recorded since the stable line was last computed.
    pub(crate) events_since_scan: u64,
    /// Whether a stalled stable line has been reported. Under the rules before format 5, it is reset whenever the line
    /// advances.
    pub(crate) stall_reported: bool,
    /// Set while the session waits for an operator. Roles that its recovery restarts are not started until then.
    pub paused: Option<Pause>,
    /// Whether a client has requested a common checkpoint and waits for the stable line to advance. The line is then
    /// recomputed more eagerly.
    pub(crate) checkpoint_requested: bool,
}

/// Why a session waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// As a sentence.
    pub reason: String,
    /// Since when.
    pub since: EntryTime,
}

/// What a session is doing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// A recovery is open and waits for the positions of frozen roles.
    Gathering(Box<Gathering>),
    /// A decision, or the launch, is being carried out; its acknowledgements are awaited.
    Restoring(Box<Restoring>),
    /// Every role may run.
    Running,
    /// Over for good.
    Ended {
        /// How.
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<String>,
        /// When.
        time: EntryTime,
    },
}

/// One role of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The agent that runs the role; `None` while no agent can.
    pub agent: Option<AgentId>,
    /// The incarnation of the role's current process.
    pub incarnation: Incarnation,
    /// Whether the worker has exited in a final state. A recovery may reset this.
    pub done: bool,
    /// Whether a recovery or the launch is starting the role, and the session has not resumed since.
    pub restarting: bool,
    /// The number of recorded events that no failure can lose, because the receivers' agents hold all messages sent in
    /// them.
    pub proven: u64,
    /// Stored checkpoints, by position.
    pub(crate) checkpoints: BTreeMap<u64, Shared<SavedState>>,
    /// The events recorded in the log, from the stable line to the role's last restart, checkpoint or end. The worker
    /// may be further ahead. Empty once the session has ended.
    pub(crate) recorded: History,
    /// The role's state after the recorded events. Only its position is kept once the session has ended.
    pub(crate) reached: Base,
    /// The floors of the role's incarnations. No floor in the list is superseded by a later one.
    pub(crate) floors: Vec<Floor>,
    /// The messages that earlier failures have removed from its agent's store.
    pub(crate) lost: Lost,
    /// Why the role is blocked, if the cause is outside its control.
    pub hold: Option<Hold>,
    /// The disk that holds the role's events and messages, under retention `durable`. Only the agent with that disk
    /// runs the role, until the disk is lost or a transfer is committed.
    pub(crate) home: Option<Home>,
    /// The role's position when it was placed on its current agent.
    pub(crate) arrival_position: u64,
    /// The role's first incarnation on its current agent, if it came from another agent that has its messages.
    pub(crate) arrival_incarnation: Incarnation,
    /// The agent that the role has left. It keeps the role's messages until the next agent has fetched them.
    pub(crate) former: Option<AgentId>,
    /// Whether the role runs on an agent without its preferred label. It moves as soon as a preferred agent has
    /// capacity.
    pub(crate) misplaced: bool,
    /// A requested move or restart, which happens at the next position where no work is repeated.
    pub(crate) moving: Option<PendingMove>,
    /// Agents that may still have a process of the role, each with the revision of the last order under which it could.
    /// The role is not placed again until each has confirmed that it has none, or has lost its lease.
    pub(crate) pending_releases: BTreeMap<AgentId, u64>,
    /// The backoff before the role's next process starts, in milliseconds.
    pub(crate) delay_ms: u64,
    /// The role's latest consecutive failures without progress.
    pub crash_loop: Option<CrashLoop>,
    /// Agents that could not run the role.
    pub unsuitable: BTreeMap<AgentId, UnsuitableAgent>,
    /// An external role's signals since the stable line. The first one is the role's first send after the line.
    pub(crate) signals: VecDeque<Shared<ExternalMessage>>,
    /// The version of the code that produced the role's events, in mode `replay` and if its files are known. It changes
    /// only at a restart, so that the restart order stays the same.
    pub(crate) version: Option<Version>,
    /// The version of the code that the current process runs.
    pub(crate) running: Option<Version>,
    /// The latest border at which a checkpoint of the role was requested.
    pub(crate) save_at: u64,
    /// The role's report that it is blocked on other roles, for deadlock detection. A recovery clears it.
    pub(crate) waits: Option<BlockedState>,
    /// The records of the role's steps (side effects).
    pub(crate) steps: Steps,
    /// The outputs that the role has emitted.
    pub(crate) outputs: Outputs,
    /// Fields that a snapshot stores after the sessions: see [`codec`](crate::codec).
    #[serde(skip)]
    pub(crate) extension: RoleExtension,
}

/// The fields of a role that snapshots contain from format 7 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoleExtension {
    /// The messages that an external role has received since the stable line.
    pub(crate) questions: Questions,
    /// The checkpoint interval that the role has requested until its stable line rises.
    pub(crate) save_every: Option<NonZeroU64>,
}

/// A requested move or planned restart of a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingMove {
    /// Any other agent if `None`.
    pub(crate) to: Option<AgentId>,
    /// Only to one that it prefers. To a certain one: it is only started anew there, where it is.
    pub(crate) only_better: bool,
}

impl PendingMove {
    /// It stays on its agent, and is started anew there.
    pub(crate) fn nowhere(here: AgentId) -> Self {
        PendingMove { to: Some(here), only_better: true }
    }

    pub(crate) fn is_restart(&self) -> bool {
        self.to.is_some() && self.only_better
    }
}

/// Consecutive failures of a role without progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashLoop {
    /// How many.
    pub failures: u32,
    /// Where the first of them happened, or the last one that left the protocol; none of those since was past that.
    pub position: u64,
    /// What was seen of the last one.
    pub cause: FailureCause,
    /// When that was.
    pub time: EntryTime,
}

/// Why an agent could not run a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsuitableAgent {
    /// Reads after the name of the role.
    pub why: String,
    /// When it was seen last.
    pub since: EntryTime,
}

/// The disk of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Home {
    pub(crate) agent: AgentId,
    pub(crate) store: StoreId,
}

/// An agent's current order. Together with the session's phase, it is enough to rebuild the
/// [`Order`](crate::effect::Order).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IssuedOrder {
    pub(crate) revision: u64,
    pub(crate) epoch: Epoch,
    /// The roles that the open recovery asks it for, if it was told of that recovery; otherwise it runs on meanwhile.
    pub(crate) asked: Option<Vec<RoleId>>,
}

impl Session {
    /// Whether the session has ended permanently.
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    /// Whether the session is restoring and has a role that is ready to be placed on an agent.
    pub(crate) fn has_placeable_role(&self) -> bool {
        matches!(self.phase, Phase::Restoring(_)) && self.roles.iter().any(Role::can_be_placed)
    }

    /// The recovery or launch in progress, if any.
    pub fn open_recovery(&self) -> Option<Record<'_>> {
        match &self.phase {
            Phase::Gathering(open) => Some(Record::gathering(open, self.spec.strategy)),
            Phase::Restoring(open) => Some(Record::restoring(open, self.spec.strategy)),
            Phase::Running | Phase::Ended { .. } => None,
        }
    }

    /// The most recent recoveries, including the launch (number 0) and the open one, oldest first.
    pub fn recoveries(&self) -> impl DoubleEndedIterator<Item = Record<'_>> {
        self.past.iter().map(|over| Record::past(over, self.spec.strategy)).chain(self.open_recovery())
    }

    /// The recovery with this number, if its record is still kept.
    pub fn recovery(&self, number: RecoveryNumber) -> Option<Record<'_>> {
        self.recoveries().find(|recovery| recovery.opening.number == number)
    }

    /// The agent that a role waits for, because the role's events and messages are on that agent's disk.
    pub fn awaited_agent(&self, role: RoleId) -> Option<&AgentId> {
        let unplaced = self.role(role).filter(|role| role.waits_for_disk())?;
        unplaced.home.as_ref().map(|home| &home.agent)
    }

    /// The role with this id, if the protocol has one.
    pub fn role(&self, role: RoleId) -> Option<&Role> {
        self.roles.get(role.index())
    }

    /// All roles with their ids.
    pub fn numbered_roles(&self) -> impl Iterator<Item = (RoleId, &Role)> {
        (0u16..).map(RoleId).zip(&self.roles)
    }

    /// Each role's position on the stable line, with its checkpoint there.
    pub fn saved_roles(&self) -> impl Iterator<Item = SavedRole> + '_ {
        self.roles.iter().map(|role| {
            let base = role.recorded.base.clone();
            let state = role.checkpoints.get(&base.position).map(|state| SavedState::clone(state));
            SavedRole { base, state }
        })
    }

    /// Whether any checkpoint is in a blob store.
    pub fn has_blobs(&self) -> bool {
        self.roles.iter().flat_map(|role| role.checkpoints.values()).any(|state| state.blob().is_some())
    }

    /// The total size of the session's inline checkpoints and signal payloads.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        let sizes = self.roles.iter().flat_map(|role| role.checkpoints.values());
        let signal_bytes: usize = self.roles.iter().map(Role::signal_bytes).sum();
        sizes.map(|data| data.inline_bytes() as u64).sum::<u64>() + signal_bytes as u64
    }

    /// The stderr tail of a role's process, if that process failed and the tail is still kept.
    pub fn stderr_tail(&self, role: RoleId, incarnation: Incarnation) -> Option<&str> {
        self.events.iter().rev().find_map(|event| match &event.kind {
            SessionEventKind::StderrTail { role: who, incarnation: which, words }
                if (*who, *which) == (role, incarnation) =>
            {
                Some(words.as_str()).filter(|words| !words.is_empty())
            }
            _ => None,
        })
    }

    /// Records a process's stderr tail as an event, and clears the oldest tails beyond the limit.
    pub(crate) fn record_stderr_tail(
        &mut self,
        time: EntryTime,
        role: RoleId,
        incarnation: Incarnation,
        words: String,
    ) {
        if words.is_empty() {
            return;
        }
        self.record_event(time, SessionEventKind::StderrTail { role, incarnation, words });
        let words = self.events.iter_mut().rev().filter_map(|event| match &mut event.kind {
            SessionEventKind::StderrTail { words, .. } if !words.is_empty() => Some(words),
            _ => None,
        });
        words.skip(limits::STDERR_TAILS).for_each(String::clear);
    }

    /// Appends an event. Events beyond the limit are dropped after the rule has finished.
    pub(crate) fn record_event(&mut self, time: EntryTime, kind: SessionEventKind) {
        let sequence = self.events.back().map_or(1, |last| last.sequence + 1);
        self.events.push_back(SessionEvent { sequence, time, kind });
    }

    /// Stores the record of a closed recovery, and drops the oldest records beyond the limit. An open recovery counts
    /// towards that limit.
    pub(crate) fn close_recovery(&mut self, opening: Opening, ending: Ending) {
        self.past.push_back(Recovery { opening, ending });
        let open = usize::from(self.open_recovery().is_some());
        while self.past.len() + open > limits::RECOVERIES {
            self.past.pop_front();
        }
    }

    /// Whether the session's invariants hold. It checks only those that nothing else implies.
    pub(crate) fn invariants_hold(&self, image: &Image, leased: impl Fn(&AgentId) -> bool) -> bool {
        let count = image.roles.len();
        let fits = |(role, machine)| {
            let Role { recorded, agent, .. }: &Role = role;
            (self.has_ended() || recorded.at(machine, u64::MAX).as_ref() == Ok(&role.reached))
                && (self.has_ended() || (role.invariants_hold() && agent.as_ref().is_none_or(&leased)))
        };
        self.roles.len() == count
            && self.spec.roles.len() == count
            && self.has_ended() == self.table.is_none()
            && self.orders.keys().all(&leased)
            && self.roles.iter().zip(&image.machines).all(fits)
            && self.asks_only_while_gathering()
            && (self.paused.is_none() || self.open_recovery().is_some())
            && self.phase_invariants_hold(count)
    }

    /// Whether orders request positions only in the gathering phase.
    fn asks_only_while_gathering(&self) -> bool {
        matches!(self.phase, Phase::Gathering(_)) || self.orders.values().all(|issued| issued.asked.is_none())
    }

    /// Whether the invariants of the current phase hold, for a protocol with `count` roles.
    fn phase_invariants_hold(&self, count: usize) -> bool {
        let placed = |unplaced: &dyn Fn(RoleId) -> bool| {
            self.numbered_roles().all(|(id, role)| match &role.agent {
                Some(agent) => self.orders.contains_key(agent),
                None => role.done || unplaced(id),
            })
        };
        let known = |role: &RoleId| role.index() < count;
        match &self.phase {
            Phase::Gathering(open) => {
                placed(&|role| open.opening.has_failed(role))
                    && open.positions.keys().all(known)
                    && open.opening.frozen.iter().all(known)
                    && open.awaited().next().is_some()
            }
            Phase::Restoring(open) => {
                placed(&|role| open.decision.restarts(role))
                    && open.decision.line.roles.len() == count
                    && open.acknowledged.keys().all(known)
            }
            Phase::Running => placed(&|_| false),
            Phase::Ended { .. } => true,
        }
    }
}

impl Role {
    /// A role without events or a process.
    pub(crate) fn new() -> Self {
        Role {
            agent: None,
            incarnation: Incarnation(0),
            done: false,
            restarting: false,
            proven: 0,
            checkpoints: BTreeMap::new(),
            recorded: History::default(),
            reached: Base::default(),
            floors: Vec::new(),
            lost: Lost::default(),
            hold: None,
            home: None,
            arrival_position: 0,
            arrival_incarnation: Incarnation(0),
            former: None,
            moving: None,
            pending_releases: BTreeMap::new(),
            misplaced: false,
            delay_ms: 0,
            crash_loop: None,
            unsuitable: BTreeMap::new(),
            version: None,
            running: None,
            signals: VecDeque::new(),
            save_at: 0,
            waits: None,
            steps: Steps::default(),
            outputs: Outputs::default(),
            extension: RoleExtension::default(),
        }
    }

    /// The total payload size of the role's signals.
    pub(crate) fn signal_bytes(&self) -> usize {
        self.signals.iter().map(|signal| signal.payload.len()).sum()
    }

    /// The signals that follow the role's first `after` sends.
    pub fn signals(&self, after: u64) -> impl Iterator<Item = &ExternalMessage> {
        let skipped = usize::try_from(after.saturating_sub(self.recorded.base.sent.sum())).unwrap_or(usize::MAX);
        self.signals.iter().skip(skipped).map(|signal| &**signal)
    }

    /// The released outputs after the first `after`, each with its number. Outputs that were already deleted are
    /// skipped.
    pub fn outputs(&self, after: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.outputs.released(after)
    }

    /// The steps that a new session must inherit if it starts from this role's checkpoint on the stable line.
    pub fn saved_steps(&self) -> impl Iterator<Item = SavedStep> + '_ {
        self.steps.saved()
    }

    /// Whether the role is unfinished and has no agent.
    pub fn needs_agent(&self) -> bool {
        self.agent.is_none() && !self.done
    }

    /// Whether the role needs an agent, and no other agent may still have a process of it.
    pub(crate) fn can_be_placed(&self) -> bool {
        self.needs_agent() && self.pending_releases.is_empty()
    }

    /// Whether a move or planned restart is pending.
    pub fn has_pending_move(&self) -> bool {
        self.moving.is_some()
    }

    /// Whether the role has left an agent whose disk is still its home.
    pub(crate) fn is_in_transfer(&self) -> bool {
        self.home.is_some() && self.former.is_some()
    }

    /// Whether the role is ready to be placed, but only on the agent that has its disk.
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.can_be_placed() && self.home.is_some() && !self.is_in_transfer()
    }

    /// The agent to which the role is being transferred.
    pub(crate) fn destination(&self) -> Option<&AgentId> {
        self.agent.as_ref().filter(|_| self.is_in_transfer())
    }

    /// Whether the pending move is only a restart on the same agent.
    pub fn has_pending_restart(&self) -> bool {
        self.moving.as_ref().is_some_and(PendingMove::is_restart)
    }

    /// The agents that may still have a process of the role, and must release it before it is placed again.
    pub fn agents_pending_release(&self) -> impl Iterator<Item = &AgentId> {
        self.pending_releases.keys()
    }

    /// Whether the role is done and has outlived the agent on which it finished.
    pub(crate) fn is_done_without_agent(&self) -> bool {
        self.agent.is_none() && self.done
    }

    /// Whether the role is done and its receivers hold every message that it sent.
    pub(crate) fn is_done_and_proven(&self) -> bool {
        self.done && self.proven == self.known()
    }

    /// Detaches a finished role from its lost agent, and counts that agent's stored messages as lost. If the agent
    /// returns with its disk, it has no order for the session and deletes its data.
    pub(crate) fn detach_from_agent(&mut self, retention: Retention) {
        let at = (&self.reached.sent, &self.reached.received);
        self.lost = self.lost.after(retention, Some(FailureKind::Host), at).since(&self.recorded.base);
        (self.agent, self.former, self.home) = (None, None, None);
    }

    /// Whether this agent recently failed to run the role.
    pub(crate) fn avoids(&self, agent: &AgentId, now: EntryTime) -> bool {
        self.unsuitable
            .get(agent)
            .is_some_and(|unsuitable| now.0.saturating_sub(unsuitable.since.0) < limits::AVOID_AGENT_MS)
    }

    /// The number of the role's events that the log has recorded.
    pub fn known(&self) -> u64 {
        self.reached.position
    }

    /// The total number of signals that an external role has been given, including those before the stable line.
    pub fn signal_count(&self) -> u64 {
        self.recorded.base.sent.sum() + self.signals.len() as u64
    }

    /// How far an external role's question numbers are ahead of its sends: one for each unanswered question that a
    /// recovery replaced. An answer names the question's number, so it cannot apply to a question that the person has
    /// not seen.
    pub fn skipped_questions(&self) -> u64 {
        self.extension.questions.skipped
    }

    /// The role's position on the stable line. Earlier events have been garbage-collected.
    pub fn stable(&self) -> u64 {
        self.recorded.base.position
    }

    /// The role's history at the stable line, which is the earliest point that it can roll back to.
    pub(crate) fn start(&self) -> History {
        History { base: self.recorded.base.clone(), ..History::default() }
    }

    /// Replaces the recorded events. They must be a path through the role's machine.
    pub(crate) fn record(&mut self, machine: &Machine, history: History) {
        debug_assert!(history.state(machine).is_ok());
        self.reached = history.at(machine, u64::MAX).unwrap_or_default();
        self.recorded = history;
    }

    /// The events that survive the loss of the role's agent.
    pub(crate) fn proven_history(&self) -> History {
        let mut history = self.recorded.clone();
        history.truncate(self.proven);
        history
    }

    /// The position and size in bytes of each stored checkpoint.
    pub fn checkpoints(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.checkpoints.iter().map(|(&position, data)| (position, data.bytes()))
    }

    /// The blobs of the role's checkpoints, ordered by position.
    pub fn checkpoint_blobs(&self) -> impl Iterator<Item = &Blob> {
        self.checkpoints.values().filter_map(|state| state.blob())
    }

    /// Maps each checkpoint's position to the number of the last border before it.
    pub(crate) fn border_numbers(&self, machine: &Machine) -> BTreeMap<u64, u64> {
        let mut numbers = BTreeMap::new();
        self.visit_checkpoints(machine, |place| _ = numbers.insert(place.position, place.border));
        numbers
    }

    /// Calls `visit` with the role's place in the protocol at each stored checkpoint, oldest first.
    pub fn visit_checkpoints(&self, machine: &Machine, mut visit: impl FnMut(&Base)) {
        let History { base, steps, raised } = &self.recorded;
        let mut place = base.clone();
        for &position in self.checkpoints.keys() {
            let at = |position: u64| usize::try_from(position - base.position).unwrap_or(usize::MAX);
            // The known events are a path of the machine.
            if place.append_steps(machine, &steps[at(place.position)..at(position)], raised).is_ok() {
                visit(&place);
            }
        }
    }

    /// The names of the blobs that hold the role's checkpoints.
    pub(crate) fn blobs(&self) -> Vec<BlobName> {
        self.checkpoints.values().filter_map(|data| data.blob()).map(|blob| blob.name).collect()
    }

    /// Whether the role's invariants hold.
    fn invariants_hold(&self) -> bool {
        let known = self.stable()..=self.known();
        known.contains(&self.proven)
            && self.checkpoints.keys().all(|position| known.contains(position))
            && self.steps.invariants_hold()
            && self.outputs.invariants_hold()
    }
}
