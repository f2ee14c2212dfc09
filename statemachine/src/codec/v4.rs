//! Logs and snapshots of format 4, which is read but never written.
//!
//! In this format, all checkpoints are in the log, sessions have no line length limit, and decisions do not record how
//! much they undo. Only the commands that differ from the current format are decoded here.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::run::{Lost, RecoveryLine};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::agents;
use crate::bytes::{self, DecodeError};
use crate::clients::Clients;
use crate::command::{self, AgentReport, Command, Duty, Hold, Outcome};
use crate::deployment::effect::Floor;
use crate::deployment::events::SessionEvent;
use crate::deployment::recovery::{self, Acknowledged, Gathering, Opening};
use crate::deployment::session::{self, CrashLoop, Home, IssuedOrder, Pause, UnsuitableAgent};
use crate::deployment::tables::{table_id, tables_of};
use crate::features::Level;
use crate::ids::{
    AgentId, AgentInstance, EntryTime, Epoch, Generation, Incarnation, NodeId, ProtocolId, RequestId, SessionId,
    SessionSecret, StoreId,
};
use crate::reasons::StopReason;
use crate::saved::SavedState;
use crate::shared::{Shared, SharedMap};
use crate::spec::{self, ProcessLimits, RestartBudget, Secret, Sizes};
use crate::state;
use crate::tokens::Tokens;
use crate::traits::AgentProfile;

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 4;

/// The tags of the commands whose encoding differs from the current format.
const START_SESSION: u32 = 1;
const REGISTER_AGENT: u32 = 3;
const STORE_CHECKPOINT: u32 = 9;

/// The fields that precede an entry's command.
type Head = (EntryTime, NodeId, Option<RequestId>);

/// Checkpoints by position, all stored inline.
pub(super) type Checkpoints = BTreeMap<u64, Shared<Vec<u8>>>;

#[derive(Deserialize)]
struct StartSession {
    session: SessionId,
    protocol: ProtocolId,
    spec: SessionSpec,
    table: RecoveryTable,
    generation: Option<Generation>,
    secret: Option<SessionSecret>,
}

#[derive(Deserialize)]
struct RegisterAgent {
    agent: AgentId,
    instance: AgentInstance,
    address: String,
    store: StoreId,
}

impl From<RegisterAgent> for Command {
    fn from(old: RegisterAgent) -> Self {
        let RegisterAgent { agent, instance, address, store } = old;
        Command::RegisterAgent { agent, instance, address, store, traits: AgentProfile::default() }
    }
}

#[derive(Deserialize)]
struct StoreCheckpoint {
    session: SessionId,
    generation: Generation,
    role: RoleId,
    incarnation: Incarnation,
    after: u64,
    steps: Vec<u16>,
    raised: Option<Vec<(u64, u64)>>,
    data: Vec<u8>,
}

/// Reads an entry.
pub(super) fn decode_entry(body: &[u8]) -> Result<command::Entry, DecodeError> {
    let ((time, proposer, request), command) = bytes::decode_first::<Head>(body)?;
    let (kind, fields) = bytes::decode_first::<u32>(command)?;
    let command = match kind {
        START_SESSION => read::<StartSession>(fields)?,
        REGISTER_AGENT => read::<RegisterAgent>(fields)?,
        STORE_CHECKPOINT => read::<StoreCheckpoint>(fields)?,
        _ => bytes::decode(command)?,
    };
    Ok(command::Entry { time, proposer, request, command, lookups: None })
}

fn read<T: DeserializeOwned + Into<Command>>(fields: &[u8]) -> Result<Command, DecodeError> {
    bytes::decode::<T>(fields).map(Into::into)
}

impl From<StartSession> for Command {
    fn from(old: StartSession) -> Self {
        let StartSession { session, protocol, spec, table, generation, secret } = old;
        Command::StartSession { session, protocol, spec: spec.into(), table, generation, secret, from: Vec::new() }
    }
}

impl From<StoreCheckpoint> for Command {
    fn from(old: StoreCheckpoint) -> Self {
        let StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data } = old;
        let data = data.into();
        Command::Report(AgentReport::StoreCheckpoint {
            session,
            generation,
            role,
            incarnation,
            after,
            steps,
            raised,
            data,
        })
    }
}

#[derive(Deserialize)]
struct RoleSpec {
    mode: Mode,
    command: Vec<String>,
    environment: BTreeMap<String, String>,
    agent: Option<AgentId>,
    stall_timeout_ms: Option<u64>,
    fresh_at_borders: bool,
    process: ProcessSpec,
}

/// This format has only two resource limits.
#[derive(Deserialize)]
struct ProcessSpec {
    grace_ms: u64,
    must_exit_with_0: bool,
    alive_by_log: bool,
    secrets: BTreeMap<String, Secret>,
    memory_bytes: Option<u64>,
    open_files: Option<u64>,
}

impl From<RoleSpec> for spec::RoleSpec {
    fn from(old: RoleSpec) -> Self {
        let RoleSpec { mode, command, environment, agent, stall_timeout_ms, fresh_at_borders, process } = old;
        let ProcessSpec { grace_ms, must_exit_with_0, alive_by_log, secrets, memory_bytes, open_files } = process;
        let limits = ProcessLimits { memory_bytes, open_files, ..ProcessLimits::default() };
        let version = Vec::new();
        let process = spec::ProcessSpec { grace_ms, must_exit_with_0, alive_by_log, secrets, limits, version };
        spec::RoleSpec { mode, command, environment, agent, stall_timeout_ms, fresh_at_borders, process }
    }
}

#[derive(Deserialize)]
struct SessionSpec {
    retention: Retention,
    roles: Vec<RoleSpec>,
    budget: RestartBudget,
    folder: String,
    checkpoint_every: u64,
    lost_after_ms: u64,
}

impl From<SessionSpec> for spec::SessionSpec {
    fn from(old: SessionSpec) -> Self {
        let SessionSpec { retention, roles, budget, folder, checkpoint_every, lost_after_ms } = old;
        let sizes = Sizes::default();
        spec::SessionSpec {
            retention,
            roles: roles.into_iter().map(Into::into).collect(),
            budget,
            folder,
            checkpoint_every,
            lost_after_ms,
            sizes,
            rules: spec::Rules::Before5,
            strategy: spec::Strategy::Protocol,
            placement: spec::Placement::default(),
            max_rollback: None,
        }
    }
}

#[derive(Deserialize)]
pub(super) struct Agent {
    id: AgentId,
    instance: AgentInstance,
    address: String,
    registered: EntryTime,
    store: StoreId,
}

impl From<Agent> for agents::Agent {
    fn from(old: Agent) -> Self {
        let Agent { id, instance, address, registered, store } = old;
        agents::Agent { id, instance, address, registered, store, traits: AgentProfile::default() }
    }
}

/// A snapshot.
#[derive(Deserialize)]
pub(super) struct State {
    time: EntryTime,
    protocols: SharedMap<ProtocolId, Shared<Image>>,
    sessions: Vec<(SessionId, Session)>,
    ended: VecDeque<SessionId>,
    agents: Vec<(AgentId, Agent)>,
    clients: Clients,
    duties: SharedMap<AgentId, Duty>,
    lease_ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Session {
    id: SessionId,
    generation: Generation,
    secret: Option<SessionSecret>,
    protocol: ProtocolId,
    spec: SessionSpec,
    started: EntryTime,
    phase: Phase,
    epoch: Epoch,
    revision: u64,
    roles: Vec<Role>,
    events: VecDeque<SessionEvent>,
    failures: Vec<EntryTime>,
    past: VecDeque<Recovery>,
    table: Option<RecoveryTable>,
    orders: BTreeMap<AgentId, IssuedOrder>,
    events_since_scan: u64,
    stall_reported: bool,
    paused: Option<Pause>,
}

/// The phase of a session.
#[derive(Deserialize)]
pub(super) enum Phase {
    Gathering(Box<Gathering>),
    Restoring(Box<Restoring>),
    Running,
    Ended { outcome: Outcome, reason: Option<StopReason>, time: EntryTime },
}

#[derive(Deserialize)]
pub(super) struct Restoring {
    opening: Opening,
    decision: Decision,
    acknowledged: BTreeMap<RoleId, Acknowledged>,
}

#[derive(Deserialize)]
pub(super) struct Recovery {
    opening: Opening,
    ending: Ending,
}

#[derive(Deserialize)]
enum Ending {
    Resumed { decision: Decision, time: EntryTime, by: NodeId },
    Superseded { decision: Option<Decision> },
    Abandoned { decision: Option<Decision> },
}

#[derive(Deserialize)]
struct Decision {
    line: RecoveryLine,
    time: EntryTime,
    by: NodeId,
}

impl From<Decision> for recovery::Decision {
    fn from(Decision { line, time, by }: Decision) -> Self {
        recovery::Decision { line, time, by, undone: Vec::new() }
    }
}

impl From<Recovery> for recovery::Recovery {
    fn from(Recovery { opening, ending }: Recovery) -> Self {
        let ending = match ending {
            Ending::Resumed { decision, time, by } => recovery::Ending::Resumed { decision: decision.into(), time, by },
            Ending::Superseded { decision } => recovery::Ending::Superseded { decision: decision.map(Into::into) },
            Ending::Abandoned { decision } => recovery::Ending::Abandoned { decision: decision.map(Into::into) },
        };
        recovery::Recovery { opening, ending }
    }
}

impl From<Phase> for session::Phase {
    fn from(old: Phase) -> Self {
        match old {
            Phase::Gathering(open) => session::Phase::Gathering(open),
            Phase::Restoring(open) => {
                let Restoring { opening, decision, acknowledged } = *open;
                let decision = decision.into();
                session::Phase::Restoring(Box::new(recovery::Restoring { opening, decision, acknowledged }))
            }
            Phase::Running => session::Phase::Running,
            Phase::Ended { outcome, reason, time } => session::Phase::Ended { outcome, reason, time },
        }
    }
}

#[derive(Deserialize)]
struct Role {
    agent: Option<AgentId>,
    incarnation: Incarnation,
    done: bool,
    restarting: bool,
    proven: u64,
    checkpoints: Checkpoints,
    recorded: History,
    reached: Base,
    floors: Vec<Floor>,
    lost: Lost,
    hold: Option<Hold>,
    home: Option<Home>,
    arrival_position: u64,
    arrival_incarnation: Incarnation,
    former: Option<AgentId>,
    delay_ms: u64,
    crash_loop: Option<CrashLoop>,
    unsuitable: BTreeMap<AgentId, UnsuitableAgent>,
}

/// Converts checkpoints to the current representation.
pub(super) fn inline(old: Checkpoints) -> BTreeMap<u64, Shared<SavedState>> {
    old.into_iter().map(|(position, data)| (position, Shared::new(data.to_vec().into()))).collect()
}

impl From<Role> for session::Role {
    fn from(old: Role) -> Self {
        session::Role {
            agent: old.agent,
            incarnation: old.incarnation,
            done: old.done,
            restarting: old.restarting,
            progress: session::RoleProgress {
                proven: old.proven,
                checkpoints: inline(old.checkpoints),
                recorded: old.recorded,
                reached: old.reached,
                floors: old.floors,
                lost: old.lost,
            },
            hold: old.hold,
            placement: session::RolePlacement {
                home: old.home,
                arrival_position: old.arrival_position,
                arrival_incarnation: old.arrival_incarnation,
                former: old.former,
                ..session::RolePlacement::new()
            },
            restarts: session::RestartState {
                delay_ms: old.delay_ms,
                crash_loop: old.crash_loop,
                unsuitable: old.unsuitable,
            },
            ..session::Role::new()
        }
    }
}

impl From<Session> for session::Session {
    fn from(old: Session) -> Self {
        session::Session {
            id: old.id,
            generation: old.generation,
            secret: old.secret,
            protocol: old.protocol,
            spec: old.spec.into(),
            started: old.started,
            phase: old.phase.into(),
            epoch: old.epoch,
            revision: old.revision,
            roles: old.roles.into_iter().map(Into::into).collect(),
            events: old.events,
            failures: old.failures,
            past: old.past.into_iter().map(Into::into).collect(),
            table: old.table.as_ref().map(table_id),
            orders: old.orders,
            events_since_scan: old.events_since_scan,
            stall_reported: old.stall_reported,
            paused: old.paused,
            checkpoint_requested: false,
        }
    }
}

impl From<State> for state::State {
    fn from(old: State) -> Self {
        let State { time, protocols, sessions, ended, agents, clients, duties, lease_ttl_ms } = old;
        let tables = tables_of(sessions.iter().filter_map(|(_, session)| session.table.as_ref()));
        let sessions = sessions.into_iter().map(|(id, session)| (id, Shared::new(session.into()))).collect();
        let agents = agents.into_iter().map(|(id, agent)| (id, agent.into())).collect();
        let last_node = NodeId::default();
        let tokens = Tokens::default();
        state::State {
            time,
            protocols,
            sessions,
            ended: Shared::new(ended),
            agents,
            clients,
            duties,
            lease_ttl_ms,
            tables,
            last_node,
            tokens,
            credentials: SharedMap::default(),
            level: Level::FIRST,
            apps: crate::apps::Apps::default(),
        }
    }
}
