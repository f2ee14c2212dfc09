//! Decodes the logs and snapshots that earlier releases stored in format 2. This release never writes it.
//!
//! In this format, histories start at position 0 and are never garbage-collected, machines have no borders, and message
//! counts are dense lists indexed by role. Sessions have no secret, so their agents accept unauthenticated messages.
//! Cancel and delete commands have no generation. The data keeps its original meaning.
//!
//! Later formats reuse these types. A type parameter stands for a part that they change.

use std::collections::{BTreeMap, VecDeque};

use rekindle_model::cluster::agents;
use rekindle_model::cluster::clients::Clients;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{
    AgentId, AgentInstance, EntryTime, Epoch, Generation, Incarnation, NodeId, ProtocolId, SessionId, StoreId,
};
use rekindle_model::reply::Outcome;
use rekindle_model::shared::Shared;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::{self, Base};
use rekindle_protocol::image::{self, Edge, RoleId, StateId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::run::{self, Cause, InTransit};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::Deserialize;

use crate::codec::snapshot::Snapshot;
use crate::deployments::Deployments;
use crate::events::SessionEvent;
use crate::reasons::StopReason;
use crate::recovery::{self, Acknowledged, Opening};
use crate::session::{self, IssuedOrder};
use crate::tables::{table_id, tables_of};
use crate::{directive, spec};

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 2;

/// How long sessions waited for a silent agent before that became a setting.
const LOST_AFTER_MS: u64 = 5_000;

/// All events of a role from its start.
#[derive(Default, Deserialize)]
pub(super) struct History {
    pub(super) steps: Vec<u16>,
}

impl From<History> for history::History {
    fn from(old: History) -> Self {
        history::History::of(old.steps)
    }
}

/// A compiled protocol without borders.
#[derive(Deserialize)]
pub(super) struct Image {
    pub(super) name: String,
    pub(super) roles: Vec<String>,
    pub(super) machines: Vec<Machine>,
}

#[derive(Deserialize)]
pub(super) struct Machine {
    pub(super) initial: StateId,
    pub(super) states: Vec<MachineState>,
}

#[derive(Deserialize)]
pub(super) struct MachineState {
    pub(super) name: String,
    pub(super) edges: Vec<Edge>,
}

impl From<Image> for image::Image {
    fn from(old: Image) -> Self {
        let state = |MachineState { name, edges }| image::State { name, edges, border: false };
        let machine =
            |Machine { initial, states }| image::Machine { initial, states: states.into_iter().map(state).collect() };
        image::Image { name: old.name, roles: old.roles, machines: old.machines.into_iter().map(machine).collect() }
    }
}

#[derive(Deserialize)]
pub(super) struct SessionSpec<R = RoleSpec, B = RestartBudget> {
    pub(super) retention: Retention,
    pub(super) roles: Vec<R>,
    pub(super) budget: B,
    pub(super) folder: String,
}

#[derive(Deserialize)]
pub(super) struct RoleSpec {
    pub(super) mode: Mode,
    pub(super) command: Vec<String>,
    pub(super) environment: BTreeMap<String, String>,
    pub(super) agent: Option<AgentId>,
    pub(super) stall_timeout_ms: Option<u64>,
}

/// Past `max_restarts`, the recovery was widened twice, and then the session failed.
#[derive(Deserialize)]
pub(super) struct RestartBudget {
    max_restarts: u32,
    window_ms: u64,
}

impl From<RestartBudget> for spec::RestartBudget {
    fn from(old: RestartBudget) -> Self {
        let RestartBudget { max_restarts, window_ms } = old;
        spec::RestartBudget { max_restarts, window_ms, widen: true, backoff: None }
    }
}

impl From<RoleSpec> for spec::RoleSpec {
    fn from(old: RoleSpec) -> Self {
        spec::RoleSpec {
            mode: old.mode,
            command: old.command,
            environment: old.environment,
            agent: old.agent,
            stall_timeout_ms: old.stall_timeout_ms,
            fresh_at_borders: false,
            process: spec::ProcessSpec { must_exit_with_0: true, ..spec::ProcessSpec::default() },
        }
    }
}

impl<R: Into<spec::RoleSpec>, B: Into<spec::RestartBudget>> From<SessionSpec<R, B>> for spec::SessionSpec {
    fn from(old: SessionSpec<R, B>) -> Self {
        spec::SessionSpec {
            retention: old.retention,
            roles: old.roles.into_iter().map(Into::into).collect(),
            budget: old.budget.into(),
            folder: old.folder,
            checkpoint_every: 1,
            lost_after_ms: LOST_AFTER_MS,
            sizes: spec::Sizes::default(),
            rules: spec::Rules::Before5,
            strategy: spec::Strategy::Protocol,
            placement: spec::Placement::default(),
            max_rollback: None,
        }
    }
}

/// A snapshot.
#[derive(Deserialize)]
pub(super) struct State {
    pub(super) time: EntryTime,
    pub(super) protocols: BTreeMap<ProtocolId, Image>,
    pub(super) sessions: BTreeMap<SessionId, Session>,
    pub(super) ended: VecDeque<SessionId>,
    pub(super) agents: BTreeMap<AgentId, Agent>,
    pub(super) clients: Clients,
}

#[derive(Deserialize)]
pub(super) struct Agent {
    id: AgentId,
    instance: AgentInstance,
    address: String,
    registered: EntryTime,
}

#[derive(Deserialize)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) generation: Generation,
    pub(super) protocol: ProtocolId,
    pub(super) spec: SessionSpec,
    pub(super) started: EntryTime,
    pub(super) phase: Phase,
    pub(super) epoch: Epoch,
    pub(super) revision: u64,
    pub(super) roles: Vec<Role>,
    pub(super) events: VecDeque<SessionEvent>,
    pub(super) failures: Vec<EntryTime>,
    pub(super) past: VecDeque<Recovery>,
    pub(super) table: Option<RecoveryTable>,
    pub(super) orders: BTreeMap<AgentId, IssuedOrder>,
}

#[derive(Deserialize)]
pub(super) enum Phase<H = History, L = RecoveryLine> {
    Gathering(Gathering<H>),
    Restoring(Restoring<L>),
    Running,
    Ended { outcome: Outcome, reason: Option<StopReason>, time: EntryTime },
}

#[derive(Deserialize)]
pub(super) struct Gathering<H = History> {
    pub(super) opening: Opening,
    pub(super) positions: BTreeMap<RoleId, H>,
}

#[derive(Deserialize)]
pub(super) struct Restoring<L = RecoveryLine> {
    pub(super) opening: Opening,
    pub(super) decision: Decision<L>,
    pub(super) acknowledged: BTreeMap<RoleId, Acknowledged>,
}

#[derive(Deserialize)]
pub(super) struct Recovery<L = RecoveryLine> {
    pub(super) opening: Opening,
    pub(super) ending: Ending<L>,
}

#[derive(Deserialize)]
pub(super) enum Ending<L = RecoveryLine> {
    Resumed { decision: Decision<L>, time: EntryTime, by: NodeId },
    Superseded { decision: Option<Decision<L>> },
    Abandoned { decision: Option<Decision<L>> },
}

#[derive(Deserialize)]
pub(super) struct Decision<L = RecoveryLine> {
    pub(super) line: L,
    pub(super) time: EntryTime,
    pub(super) by: NodeId,
}

#[derive(Deserialize)]
pub(super) struct RecoveryLine {
    pub(super) roles: Vec<RoleLine>,
    pub(super) in_transit: Vec<InTransit>,
}

#[derive(Deserialize)]
pub(super) struct RoleLine {
    pub(super) position: Option<u64>,
    pub(super) state: Option<StateId>,
    pub(super) restarted: bool,
    pub(super) base: u64,
    pub(super) sent: Vec<u64>,
    pub(super) received: Vec<u64>,
    pub(super) lost: Lost,
    pub(super) cause: Cause,
}

#[derive(Deserialize)]
pub(super) struct Lost {
    pub(super) sent: Vec<u64>,
    pub(super) received: Vec<u64>,
}

#[derive(Deserialize)]
pub(super) struct Role {
    pub(super) agent: Option<AgentId>,
    pub(super) incarnation: Incarnation,
    pub(super) done: bool,
    pub(super) restarting: bool,
    pub(super) known: u64,
    pub(super) proven: u64,
    pub(super) checkpoints: BTreeMap<u64, Vec<u8>>,
    pub(super) recorded: History,
    pub(super) floors: Vec<Floor>,
    pub(super) lost: Lost,
}

#[derive(Deserialize)]
pub(super) struct Floor {
    pub(super) incarnation: Incarnation,
    pub(super) sent: Vec<u64>,
}

/// Converts a dense list, indexed by role, to [`Counts`].
fn counts(numbers: Vec<u64>) -> Counts {
    (0u16..).map(RoleId).zip(numbers).collect()
}

impl From<Lost> for run::Lost {
    fn from(old: Lost) -> Self {
        run::Lost { sent: counts(old.sent), received: counts(old.received) }
    }
}

impl From<RecoveryLine> for run::RecoveryLine {
    fn from(old: RecoveryLine) -> Self {
        let RecoveryLine { roles, in_transit } = old;
        // Recovery records no longer store this.
        drop(in_transit);
        let role = |old: RoleLine| run::RoleLine {
            position: old.position,
            state: old.state,
            restarted: old.restarted,
            base: old.base,
            sent: counts(old.sent),
            received: counts(old.received),
            lost: old.lost.into(),
            cause: old.cause,
        };
        run::RecoveryLine { roles: roles.into_iter().map(role).collect(), in_transit: Vec::new() }
    }
}

impl<L: Into<run::RecoveryLine>> From<Decision<L>> for recovery::Decision {
    fn from(old: Decision<L>) -> Self {
        recovery::Decision { line: old.line.into(), time: old.time, by: old.by, undone: Vec::new() }
    }
}

impl<L: Into<run::RecoveryLine>> From<Recovery<L>> for recovery::Recovery {
    fn from(old: Recovery<L>) -> Self {
        let ending = match old.ending {
            Ending::Resumed { decision, time, by } => recovery::Ending::Resumed { decision: decision.into(), time, by },
            Ending::Superseded { decision } => recovery::Ending::Superseded { decision: decision.map(Into::into) },
            Ending::Abandoned { decision } => recovery::Ending::Abandoned { decision: decision.map(Into::into) },
        };
        recovery::Recovery { opening: old.opening, ending }
    }
}

impl<H: Into<history::History>, L: Into<run::RecoveryLine>> From<Phase<H, L>> for session::Phase {
    fn from(old: Phase<H, L>) -> Self {
        match old {
            Phase::Gathering(Gathering { opening, positions }) => {
                let positions = positions.into_iter().map(|(role, history)| (role, history.into())).collect();
                session::Phase::Gathering(Box::new(recovery::Gathering { opening, positions }))
            }
            Phase::Restoring(Restoring { opening, decision, acknowledged }) => {
                let decision = decision.into();
                session::Phase::Restoring(Box::new(recovery::Restoring { opening, decision, acknowledged }))
            }
            Phase::Running => session::Phase::Running,
            Phase::Ended { outcome, reason, time } => session::Phase::Ended { outcome, reason, time },
        }
    }
}

impl Role {
    /// `None` if the role's events do not fit the machine.
    fn read(self, machine: &image::Machine) -> Option<session::Role> {
        let floor = |Floor { incarnation, sent }| directive::Floor { incarnation, sent: counts(sent) };
        let recorded: history::History = self.recorded.into();
        let ended = recorded.steps.is_empty();
        // For an ended session, only the final position is known.
        let reached = if ended {
            Base { position: self.known, ..Base::default() }
        } else {
            recorded.at(machine, u64::MAX).ok()?
        };
        Some(session::Role {
            agent: self.agent,
            incarnation: self.incarnation,
            done: self.done,
            restarting: self.restarting,
            progress: session::RoleProgress {
                proven: self.proven,
                checkpoints: self.checkpoints.into_iter().map(|(at, data)| (at, Shared::new(data.into()))).collect(),
                recorded,
                reached,
                floors: self.floors.into_iter().map(floor).collect(),
                lost: self.lost.into(),
            },
            ..session::Role::new()
        })
    }
}

impl From<Agent> for agents::Agent {
    fn from(old: Agent) -> Self {
        let Agent { id, instance, address, registered } = old;
        let (store, traits) = (StoreId::NONE, AgentProfile::default());
        agents::Agent { id, instance, address, registered, store, traits }
    }
}

impl Session {
    fn read(self, image: &image::Image) -> Option<session::Session> {
        let roles = self.roles.into_iter().zip(&image.machines).map(|(role, machine)| role.read(machine));
        Some(session::Session {
            id: self.id,
            generation: self.generation,
            secret: None,
            protocol: self.protocol,
            spec: self.spec.into(),
            started: self.started,
            phase: self.phase.into(),
            epoch: self.epoch,
            revision: self.revision,
            roles: roles.collect::<Option<_>>()?,
            events: self.events,
            failures: self.failures,
            past: self.past.into_iter().map(Into::into).collect(),
            table: self.table.as_ref().map(table_id),
            orders: self.orders,
            events_since_scan: 0,
            stall_reported: false,
            paused: None,
            checkpoint_requested: false,
        })
    }
}

impl TryFrom<State> for Snapshot {
    type Error = String;

    fn try_from(old: State) -> Result<Self, String> {
        let State { time, protocols, sessions, ended, agents, clients } = old;
        let protocols: BTreeMap<ProtocolId, image::Image> =
            protocols.into_iter().map(|(id, image)| (id, image.into())).collect();
        let session = |(id, old): (SessionId, Session)| {
            let session = protocols.get(&old.protocol).and_then(|image| old.read(image));
            Ok((id.clone(), Shared::new(session.ok_or_else(|| format!("session `{id}` is none of its protocol"))?)))
        };
        let tables = tables_of(sessions.values().filter_map(|session| session.table.as_ref()));
        let sessions = sessions.into_iter().map(session).collect::<Result<_, String>>()?;
        let protocols = protocols.into_iter().map(|(id, image)| (id, Shared::new(image))).collect();
        let agents = agents.into_iter().map(|(id, agent)| (id, agent.into())).collect();
        Ok(Snapshot {
            time,
            deployments: Deployments { protocols, sessions, ended: Shared::new(ended), tables },
            agents,
            clients,
            ..Snapshot::default()
        })
    }
}
