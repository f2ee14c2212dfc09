//! Logs and snapshots of format 3, which is read but never written.
//!
//! In this format, sessions cannot pause: one that cannot continue fails, and sessions started under it still do. It
//! has no process settings and no stderr tail.

use std::collections::{BTreeMap, VecDeque};

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};
use rekindle_protocol::recovery::run::Lost;
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::Deserialize;

use crate::clients::Clients;
use crate::command::{self, AgentReport, FailureCause, Hold};
use crate::deployment::effect::Floor;
use crate::deployment::events::SessionEvent;
use crate::deployment::session::{self, Home, IssuedOrder};
use crate::deployment::tables::{table_id, tables_of};
use crate::ids::{
    AgentId, AgentInstance, EntryTime, Epoch, Generation, Incarnation, NodeId, ProtocolId, RecoveryNumber, RequestId,
    SessionId, SessionSecret, StoreId,
};
use crate::shared::{Shared, SharedMap};
use crate::spec::{self, ProcessSpec};
use crate::state;
use crate::traits::AgentProfile;

use super::v4::{self, Phase, Recovery};

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 3;

/// How long sessions waited for a silent agent before that became a setting.
pub(super) const LOST_AFTER_MS: u64 = 5_000;

/// The process settings that applied before sessions could specify them.
pub(super) fn process() -> ProcessSpec {
    ProcessSpec { must_exit_with_0: true, ..ProcessSpec::default() }
}

/// An entry of the log.
#[derive(Deserialize)]
pub(super) struct Entry {
    time: EntryTime,
    proposer: NodeId,
    request: Option<RequestId>,
    command: Command,
}

#[derive(Deserialize)]
enum Command {
    RegisterProtocol {
        image: Image,
    },
    StartSession {
        session: SessionId,
        protocol: ProtocolId,
        spec: SessionSpec,
        table: RecoveryTable,
        generation: Option<Generation>,
        secret: Option<SessionSecret>,
    },
    CancelSession {
        session: SessionId,
        generation: Generation,
    },
    RegisterAgent {
        agent: AgentId,
        instance: AgentInstance,
        address: String,
        store: StoreId,
    },
    ExpireAgent {
        agent: AgentId,
        instance: AgentInstance,
    },
    ReportFailure {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        kind: FailureKind,
        cause: FailureCause,
        history: History,
        age_ms: u64,
    },
    ReportPosition {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        recovery: RecoveryNumber,
        history: History,
    },
    AcknowledgeRestore {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        recovery: RecoveryNumber,
        revision: Option<u64>,
    },
    FinishRole {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        history: History,
    },
    StoreCheckpoint {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        after: u64,
        steps: Vec<u16>,
        raised: Option<Vec<(u64, u64)>>,
        data: Vec<u8>,
    },
    DeleteSession {
        session: SessionId,
        generation: Generation,
    },
    DeleteProtocol {
        protocol: ProtocolId,
    },
    ReportHold {
        session: SessionId,
        generation: Generation,
        role: RoleId,
        incarnation: Incarnation,
        hold: Option<Hold>,
    },
    CatchUp,
    LoseAgent {
        agent: AgentId,
    },
}

impl From<Entry> for command::Entry {
    fn from(old: Entry) -> Self {
        let Entry { time, proposer, request, command } = old;
        command::Entry { time, proposer, request, command: command.into(), lookups: None }
    }
}

impl From<Command> for command::Command {
    fn from(old: Command) -> Self {
        use command::Command as New;
        match old {
            Command::RegisterProtocol { image } => New::RegisterProtocol { image },
            Command::StartSession { session, protocol, spec, table, generation, secret } => {
                New::StartSession { session, protocol, spec: spec.into(), table, generation, secret, from: Vec::new() }
            }
            Command::CancelSession { session, generation } => New::CancelSession { session, generation },
            Command::RegisterAgent { agent, instance, address, store } => {
                New::RegisterAgent { agent, instance, address, store, traits: AgentProfile::default() }
            }
            Command::ExpireAgent { agent, instance } => New::ExpireAgent { agent, instance },
            Command::ReportFailure { session, generation, role, incarnation, kind, cause, history, age_ms } => {
                let stderr_tail = String::new();
                New::Report(AgentReport::ReportFailure {
                    session,
                    generation,
                    role,
                    incarnation,
                    kind,
                    cause,
                    history,
                    age_ms,
                    stderr_tail,
                })
            }
            Command::ReportPosition { session, generation, role, incarnation, recovery, history } => {
                New::Report(AgentReport::ReportPosition { session, generation, role, incarnation, recovery, history })
            }
            Command::AcknowledgeRestore { session, generation, role, incarnation, recovery, revision } => {
                New::Report(AgentReport::AcknowledgeRestore {
                    session,
                    generation,
                    role,
                    incarnation,
                    recovery,
                    revision,
                })
            }
            Command::FinishRole { session, generation, role, incarnation, history } => {
                New::Report(AgentReport::FinishRole { session, generation, role, incarnation, history, fault: None })
            }
            Command::StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data } => {
                let data = data.into();
                New::Report(AgentReport::StoreCheckpoint {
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
            Command::DeleteSession { session, generation } => New::DeleteSession { session, generation },
            Command::DeleteProtocol { protocol } => New::DeleteProtocol { protocol },
            Command::ReportHold { session, generation, role, incarnation, hold } => {
                New::Report(AgentReport::ReportHold { session, generation, role, incarnation, hold })
            }
            Command::CatchUp => New::CatchUp,
            Command::LoseAgent { agent } => New::LoseAgent { agent },
        }
    }
}

#[derive(Deserialize)]
struct SessionSpec {
    retention: Retention,
    roles: Vec<RoleSpec>,
    budget: RestartBudget,
    folder: String,
    checkpoint_every: u64,
}

#[derive(Deserialize)]
struct RoleSpec {
    mode: Mode,
    command: Vec<String>,
    environment: BTreeMap<String, String>,
    agent: Option<AgentId>,
    stall_timeout_ms: Option<u64>,
    fresh_at_borders: bool,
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

impl From<SessionSpec> for spec::SessionSpec {
    fn from(old: SessionSpec) -> Self {
        let role = |old: RoleSpec| spec::RoleSpec {
            mode: old.mode,
            command: old.command,
            environment: old.environment,
            agent: old.agent,
            stall_timeout_ms: old.stall_timeout_ms,
            fresh_at_borders: old.fresh_at_borders,
            process: process(),
        };
        spec::SessionSpec {
            retention: old.retention,
            roles: old.roles.into_iter().map(role).collect(),
            budget: old.budget.into(),
            folder: old.folder,
            checkpoint_every: old.checkpoint_every,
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
    time: EntryTime,
    protocols: SharedMap<ProtocolId, Shared<Image>>,
    sessions: Vec<(SessionId, Session)>,
    ended: VecDeque<SessionId>,
    agents: Vec<(AgentId, v4::Agent)>,
    clients: Clients,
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
}

#[derive(Deserialize)]
struct Role {
    agent: Option<AgentId>,
    incarnation: Incarnation,
    done: bool,
    restarting: bool,
    proven: u64,
    checkpoints: v4::Checkpoints,
    recorded: History,
    reached: Base,
    floors: Vec<Floor>,
    lost: Lost,
    hold: Option<Hold>,
    home: Option<Home>,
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
                checkpoints: v4::inline(old.checkpoints),
                recorded: old.recorded,
                reached: old.reached,
                floors: old.floors,
                lost: old.lost,
            },
            hold: old.hold,
            placement: session::RolePlacement { home: old.home, ..session::RolePlacement::new() },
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
            paused: None,
            checkpoint_requested: false,
        }
    }
}

impl From<State> for state::State {
    fn from(old: State) -> Self {
        let State { time, protocols, sessions, ended, agents, clients } = old;
        let agents = agents.into_iter().map(|(id, agent)| (id, agent.into())).collect();
        let tables = tables_of(sessions.iter().filter_map(|(_, session)| session.table.as_ref()));
        let sessions = sessions.into_iter().map(|(id, session)| (id, Shared::new(session.into()))).collect();
        state::State {
            time,
            protocols,
            sessions,
            ended: Shared::new(ended),
            agents,
            clients,
            tables,
            ..state::State::default()
        }
    }
}
