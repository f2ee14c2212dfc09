//! Decodes the logs and snapshots that earlier releases stored in format 3. This release never writes it.
//!
//! In this format, sessions cannot pause: one that cannot continue fails, and sessions started under it still do. It
//! has no process settings and no stderr tail.
//!
//! postcard stores a nested struct as its fields, so a type that only appends fields begins with its `earlier` form.

use std::collections::{BTreeMap, VecDeque};

use rekindle_model::cluster::agents;
use rekindle_model::cluster::clients::Clients;
use rekindle_model::ids::{
    AgentId, EntryTime, Epoch, Generation, Incarnation, ProtocolId, SessionId, SessionSecret, StoreId,
};
use rekindle_model::shared::{Shared, SharedMap};
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::run::{Lost, RecoveryLine};
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::Deserialize;

use super::v2::{self, Phase, Recovery};
use crate::codec::snapshot::Snapshot;
use crate::command::Hold;
use crate::deployments::Deployments;
use crate::directive::Floor;
use crate::events::SessionEvent;
use crate::session::{self, Home, IssuedOrder, Pause};
use crate::spec;
use crate::tables::{table_id, tables_of};

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 3;

#[derive(Deserialize)]
pub(super) struct SessionSpec<R = RoleSpec, B = v2::RestartBudget> {
    earlier: v2::SessionSpec<R, B>,
    checkpoint_every: u64,
}

impl<R: Into<spec::RoleSpec>, B: Into<spec::RestartBudget>> From<SessionSpec<R, B>> for spec::SessionSpec {
    fn from(old: SessionSpec<R, B>) -> Self {
        spec::SessionSpec { checkpoint_every: old.checkpoint_every, ..old.earlier.into() }
    }
}

#[derive(Deserialize)]
pub(super) struct RoleSpec {
    earlier: v2::RoleSpec,
    fresh_at_borders: bool,
}

impl From<RoleSpec> for spec::RoleSpec {
    fn from(old: RoleSpec) -> Self {
        spec::RoleSpec { fresh_at_borders: old.fresh_at_borders, ..old.earlier.into() }
    }
}

#[derive(Deserialize)]
pub(super) struct Agent {
    earlier: v2::Agent,
    store: StoreId,
}

impl From<Agent> for agents::Agent {
    fn from(old: Agent) -> Self {
        agents::Agent { store: old.store, ..old.earlier.into() }
    }
}

/// A snapshot. Format 4 has other specs (`S`) and roles (`R`), and a pause (`P`).
#[derive(Deserialize)]
pub(super) struct State<S = SessionSpec, R = Role, P = NoPause> {
    time: EntryTime,
    protocols: SharedMap<ProtocolId, Shared<Image>>,
    sessions: Vec<(SessionId, Session<S, R, P>)>,
    ended: VecDeque<SessionId>,
    agents: Vec<(AgentId, Agent)>,
    clients: Clients,
}

#[derive(Deserialize)]
pub(super) struct NoPause;

impl From<NoPause> for Option<Pause> {
    fn from(_: NoPause) -> Self {
        None
    }
}

#[derive(Deserialize)]
struct Session<S, R, P> {
    id: SessionId,
    generation: Generation,
    secret: Option<SessionSecret>,
    protocol: ProtocolId,
    spec: S,
    started: EntryTime,
    phase: Phase<History, RecoveryLine>,
    epoch: Epoch,
    revision: u64,
    roles: Vec<R>,
    events: VecDeque<SessionEvent>,
    failures: Vec<EntryTime>,
    past: VecDeque<Recovery<RecoveryLine>>,
    table: Option<RecoveryTable>,
    orders: BTreeMap<AgentId, IssuedOrder>,
    pub events_since_scan: u64,
    stall_reported: bool,
    paused: P,
}

#[derive(Deserialize)]
pub(super) struct Role {
    agent: Option<AgentId>,
    incarnation: Incarnation,
    done: bool,
    restarting: bool,
    proven: u64,
    checkpoints: BTreeMap<u64, Vec<u8>>,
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
                checkpoints: old.checkpoints.into_iter().map(|(at, data)| (at, Shared::new(data.into()))).collect(),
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

impl<S: Into<spec::SessionSpec>, R: Into<session::Role>, P: Into<Option<Pause>>> From<Session<S, R, P>>
    for session::Session
{
    fn from(old: Session<S, R, P>) -> Self {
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
            paused: old.paused.into(),
            checkpoint_requested: false,
        }
    }
}

impl<S: Into<spec::SessionSpec>, R: Into<session::Role>, P: Into<Option<Pause>>> From<State<S, R, P>> for Snapshot {
    fn from(old: State<S, R, P>) -> Self {
        let State { time, protocols, sessions, ended, agents, clients } = old;
        let agents = agents.into_iter().map(|(id, agent)| (id, agent.into())).collect();
        let tables = tables_of(sessions.iter().filter_map(|(_, session)| session.table.as_ref()));
        let sessions = sessions.into_iter().map(|(id, session)| (id, Shared::new(session.into()))).collect();
        Snapshot {
            time,
            deployments: Deployments { protocols, sessions, ended: Shared::new(ended), tables },
            agents,
            clients,
            ..Snapshot::default()
        }
    }
}
