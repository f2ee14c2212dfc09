//! Decodes the logs and snapshots that earlier releases stored in format 1. This release never writes it.
//!
//! Replaying such a log must give byte for byte the same state as loading its snapshot, so the data keeps its original
//! meaning. In this format, reports have no generation, acknowledgements have no directive revision, and a session
//! stores its open recovery in two places.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_model::cluster::clients::Clients;
use rekindle_model::ids::{AgentId, EntryTime, Epoch, Generation, NodeId, ProtocolId, RecoveryNumber, SessionId};
use rekindle_model::reply::Outcome;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::table::RecoveryTable;
use serde::Deserialize;

use super::v2::{self, Agent, Decision, Ending, Gathering, History, Image, RecoveryLine, Restoring, Role, SessionSpec};
use crate::events::SessionEvent;
use crate::reasons::StopReason;
use crate::recovery::{Acknowledged, FailedRole, Opening, Scope};
use crate::session;

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 1;

/// A snapshot.
#[derive(Deserialize)]
pub(super) struct State {
    time: EntryTime,
    protocols: BTreeMap<ProtocolId, Image>,
    sessions: BTreeMap<SessionId, Session>,
    ended: VecDeque<SessionId>,
    agents: BTreeMap<AgentId, Agent>,
    clients: Clients,
}

#[derive(Deserialize)]
struct Session {
    id: SessionId,
    protocol: ProtocolId,
    spec: SessionSpec,
    started: EntryTime,
    phase: Phase,
    epoch: Epoch,
    revision: u64,
    roles: Vec<Role>,
    recoveries: VecDeque<Recovery>,
    events: VecDeque<SessionEvent>,
    failures: Vec<EntryTime>,
    table: Option<RecoveryTable>,
    orders: BTreeMap<AgentId, IssuedOrder>,
}

#[derive(Deserialize)]
enum Phase {
    Gathering,
    Restoring,
    Running,
    Ended { outcome: Outcome, reason: Option<StopReason>, time: EntryTime },
}

#[derive(Deserialize)]
struct Recovery {
    number: RecoveryNumber,
    epoch: Epoch,
    scope: Scope,
    stage: Stage,
    failed: Vec<FailedRole>,
    frozen: Vec<RoleId>,
    widened: Vec<RoleId>,
    line: Option<RecoveryLine>,
    acknowledged: BTreeSet<RoleId>,
    detected: EntryTime,
    opened: EntryTime,
    decided: Option<EntryTime>,
    resumed: Option<EntryTime>,
    opened_by: NodeId,
    decided_by: Option<NodeId>,
    resumed_by: Option<NodeId>,
    positions: BTreeMap<RoleId, History>,
}

#[derive(Clone, Copy, Deserialize)]
enum Stage {
    Gathering,
    Restoring,
    Resumed,
    Superseded,
    Abandoned,
}

#[derive(Deserialize)]
struct IssuedOrder {
    revision: u64,
    epoch: Epoch,
    goal: Goal,
}

#[derive(Deserialize)]
enum Goal {
    Freeze(Vec<RoleId>),
    Restore,
    Run,
    End,
}

impl TryFrom<State> for v2::State {
    type Error = String;

    fn try_from(old: State) -> Result<Self, String> {
        let State { time, protocols, sessions, ended, agents, clients } = old;
        let session = |(id, old): (SessionId, Session)| {
            let session = v2::Session::try_from(old).map_err(|what| format!("session `{id}`: {what}"))?;
            Ok((id, session))
        };
        let sessions = sessions.into_iter().map(session).collect::<Result<_, String>>()?;
        Ok(v2::State { time, protocols, sessions, ended, agents, clients })
    }
}

impl TryFrom<Session> for v2::Session {
    type Error = String;

    fn try_from(old: Session) -> Result<Self, String> {
        let mut past = old.recoveries;
        let mut open = || past.pop_back().ok_or_else(|| "its open recovery is missing".to_owned());
        let phase = match old.phase {
            Phase::Gathering => v2::Phase::Gathering(open()?.gathering()),
            Phase::Restoring => v2::Phase::Restoring(open()?.restoring()?),
            Phase::Running => v2::Phase::Running,
            Phase::Ended { outcome, reason, time } => v2::Phase::Ended { outcome, reason, time },
        };
        let issued = |IssuedOrder { revision, epoch, goal }| {
            let asked = match goal {
                Goal::Freeze(roles) => Some(roles),
                Goal::Restore | Goal::Run | Goal::End => None,
            };
            session::IssuedOrder { revision, epoch, asked }
        };
        Ok(v2::Session {
            id: old.id,
            generation: Generation::LEGACY,
            protocol: old.protocol,
            spec: old.spec,
            started: old.started,
            phase,
            epoch: old.epoch,
            revision: old.revision,
            roles: old.roles,
            events: old.events,
            failures: old.failures,
            past: past.into_iter().map(v2::Recovery::try_from).collect::<Result<_, _>>()?,
            table: old.table,
            orders: old.orders.into_iter().map(|(agent, order)| (agent, issued(order))).collect(),
        })
    }
}

impl Recovery {
    fn split(self) -> (Opening, Option<Decision>) {
        let decided = self.line.zip(self.decided).zip(self.decided_by);
        let opening = Opening {
            number: self.number,
            epoch: self.epoch,
            scope: self.scope,
            failed: self.failed,
            frozen: self.frozen,
            widened: self.widened,
            detected: self.detected,
            opened: self.opened,
            opened_by: self.opened_by,
        };
        (opening, decided.map(|((line, time), by)| Decision { line, time, by }))
    }

    fn gathering(mut self) -> Gathering {
        let positions = std::mem::take(&mut self.positions);
        Gathering { opening: self.split().0, positions }
    }

    fn restoring(mut self) -> Result<Restoring, String> {
        let acknowledged = std::mem::take(&mut self.acknowledged).into_iter();
        let acknowledged = acknowledged.map(|role| (role, Acknowledged::Unnamed)).collect();
        let (opening, decision) = self.split();
        let decision = decision.ok_or("its decision is missing")?;
        Ok(Restoring { opening, decision, acknowledged })
    }
}

impl TryFrom<Recovery> for v2::Recovery {
    type Error = String;

    fn try_from(old: Recovery) -> Result<Self, String> {
        let (stage, resumed) = (old.stage, old.resumed.zip(old.resumed_by));
        let (opening, decision) = old.split();
        let ending = match stage {
            Stage::Resumed => {
                let (decision, (time, by)) = decision.zip(resumed).ok_or("a recovery of it is incomplete")?;
                Ending::Resumed { decision, time, by }
            }
            Stage::Superseded => Ending::Superseded { decision },
            Stage::Abandoned => Ending::Abandoned { decision },
            Stage::Gathering | Stage::Restoring => return Err("a recovery of the past is open".to_owned()),
        };
        Ok(v2::Recovery { opening, ending })
    }
}
