//! Defines a deployment-file session and its roles, as releases up to 0.8.0 stored them.
//!
//! Invariants, which `Session::invariants_hold` checks
//! * `roles` is parallel to the protocol's roles and to the spec's;
//! * incarnations, the epoch and the revision only grow, across snapshots too;
//! * every agent in `orders` holds a lease, and every agent that runs a role of a live session is in `orders`;
//! * a directive asks for positions only while they are being gathered;
//! * no agent is given a role while another one may have a process of it;
//! * a role without an agent is done, or belongs to a session that gathers (and has failed) or restores (and is to be
//!   restarted);
//! * a paused session gathers or restores.

mod placement;
mod progress;
mod restarts;
mod role;
mod waits;

use std::collections::{BTreeMap, VecDeque};

pub use placement::RolePlacement;
pub(crate) use placement::{Home, PendingMove};
pub use progress::RoleProgress;
use rekindle_model::ids::{
    AgentId, EntryTime, Epoch, Generation, Incarnation, ProtocolId, RecoveryNumber, SessionId, SessionSecret, TableId,
};
use rekindle_model::reply::Outcome;
use rekindle_protocol::image::{Image, RoleId};
pub use restarts::{CrashLoop, RestartState, UnsuitableAgent};
pub use role::Role;
use serde::{Deserialize, Serialize};
pub(crate) use waits::BlockedState;

use crate::events::{SessionEvent, SessionEventKind};
use crate::limits;
use crate::reasons::StopReason;
use crate::recovery::{Ending, Gathering, Opening, Record, Recovery, Restoring};
use crate::saved::{SavedRole, SavedState};
use crate::spec::SessionSpec;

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
    pub events_since_scan: u64,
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
    pub reason: StopReason,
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
    /// The session has ended permanently.
    Ended {
        outcome: Outcome,
        /// Why, if it did not complete.
        reason: Option<StopReason>,
        time: EntryTime,
    },
}

/// An agent's current order. Together with the session's phase, it is enough to rebuild the
/// [`Order`](crate::directive::Order).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IssuedOrder {
    pub(crate) revision: u64,
    pub(crate) epoch: Epoch,
    /// The roles whose positions the open recovery requests from the agent; `None` if the agent is not involved and
    /// keeps running.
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
        unplaced.placement.home.as_ref().map(|home| &home.agent)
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
            let base = role.progress.recorded.base.clone();
            let state = role.progress.checkpoints.get(&base.position).map(|state| SavedState::clone(state));
            SavedRole { base, state }
        })
    }

    /// Whether any checkpoint is in a blob store.
    pub fn has_blobs(&self) -> bool {
        self.roles.iter().flat_map(|role| role.progress.checkpoints.values()).any(|state| state.blob().is_some())
    }

    /// The total size of the session's inline checkpoints and signal payloads.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        let sizes = self.roles.iter().flat_map(|role| role.progress.checkpoints.values());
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
            let Role { progress, agent, .. }: &Role = role;
            (self.has_ended() || progress.recorded.at(machine, u64::MAX).as_ref() == Ok(&progress.reached))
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
