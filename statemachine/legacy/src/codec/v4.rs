//! Decodes the logs and snapshots that earlier releases stored in format 4. This release never writes it.
//!
//! In this format, all checkpoints are in the log, sessions have no line length limit, and decisions do not record how
//! much they undo.

use std::collections::BTreeMap;

use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::workers::{ProcessLimits, Secret};
use rekindle_model::ids::{AgentId, Incarnation};
use rekindle_model::shared::SharedMap;
use serde::Deserialize;

use super::v3;
use crate::codec::snapshot::Snapshot;
use crate::session::{self, CrashLoop, Pause, UnsuitableAgent};
use crate::spec::{self, RestartBudget};

/// The version byte of entries and of snapshots.
pub(super) const VERSION: u8 = 4;

#[derive(Deserialize)]
struct RoleSpec {
    earlier: v3::RoleSpec,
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
        let ProcessSpec { grace_ms, must_exit_with_0, alive_by_log, secrets, memory_bytes, open_files } = old.process;
        let limits = ProcessLimits { memory_bytes, open_files, ..ProcessLimits::default() };
        let version = Vec::new();
        let process = spec::ProcessSpec { grace_ms, must_exit_with_0, alive_by_log, secrets, limits, version };
        spec::RoleSpec { process, ..old.earlier.into() }
    }
}

#[derive(Deserialize)]
pub(super) struct SessionSpec {
    earlier: v3::SessionSpec<RoleSpec, RestartBudget>,
    lost_after_ms: u64,
}

impl From<SessionSpec> for spec::SessionSpec {
    fn from(old: SessionSpec) -> Self {
        spec::SessionSpec { lost_after_ms: old.lost_after_ms, ..old.earlier.into() }
    }
}

/// A snapshot.
#[derive(Deserialize)]
pub(super) struct State {
    earlier: v3::State<SessionSpec, Role, Option<Pause>>,
    duties: SharedMap<AgentId, Duty>,
    lease_ttl_ms: Option<u64>,
}

impl From<State> for Snapshot {
    fn from(old: State) -> Self {
        Snapshot { duties: old.duties, lease_ttl_ms: old.lease_ttl_ms, ..old.earlier.into() }
    }
}

#[derive(Deserialize)]
struct Role {
    earlier: v3::Role,
    arrival_position: u64,
    arrival_incarnation: Incarnation,
    former: Option<AgentId>,
    delay_ms: u64,
    crash_loop: Option<CrashLoop>,
    unsuitable: BTreeMap<AgentId, UnsuitableAgent>,
}

impl From<Role> for session::Role {
    fn from(old: Role) -> Self {
        let Role { earlier, arrival_position, arrival_incarnation, former, delay_ms, crash_loop, unsuitable } = old;
        let role = session::Role::from(earlier);
        session::Role {
            placement: session::RolePlacement { arrival_position, arrival_incarnation, former, ..role.placement },
            restarts: session::RestartState { delay_ms, crash_loop, unsuitable },
            ..role
        }
    }
}
