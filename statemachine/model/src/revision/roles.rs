//! Defines the settings of an app's roles, such as hosting and standbys, and the protocol source that is kept to compile other family
//! sizes.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::diagnostics::Report;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::{Program, load};
use serde::{Deserialize, Serialize};

use crate::cluster::workers::{ProcessLimits, Secret};
use crate::encoding::bytes;
use crate::limits;
use crate::reply::Refusal;

/// The settings of a role, or of all members of a family. The keys are those of the manifest in `agent/wire/README.md`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleSettings {
    pub name: String,
    pub hosting: Hosting,
    /// The time between checkpoints, if not the default.
    pub checkpoint_interval_ms: Option<u64>,
    /// The number of preloaded processes that wait to replace a crashed worker of the role.
    pub standby: u16,
    /// The number of voting copies, if there are several.
    pub replicas: Option<u16>,
    pub restart_every_ms: Option<u64>,
    pub restart_every_sessions: Option<u64>,
    pub restart_above_bytes: Option<u64>,
    /// Roles whose services it uses outside the protocol.
    pub relies_on: Vec<String>,
    /// The command that starts its workers; the app's command if empty.
    pub command: Vec<String>,
    /// The container image in which its workers run.
    pub image: Option<String>,
    /// Counted resources that each instance holds.
    pub resources: BTreeMap<String, u32>,
    /// Labels that its agent must have.
    pub labels: BTreeSet<String>,
    /// The resource limits for each of the role's processes, including its descendants.
    pub limits: ProcessLimits,
    /// For each environment variable, where an agent finds the secret's value.
    pub secrets: BTreeMap<String, Secret>,
    /// Whether the failure of a role in another service may roll it back.
    pub accepts_rollback: bool,
}

impl RoleSettings {
    /// Whether its processes have resource limits or secrets.
    pub fn is_confined(&self) -> bool {
        self.limits != ProcessLimits::default() || !self.secrets.is_empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hosting {
    /// Instances share a pool on each agent. Without `processes`, its size follows that of the role's family.
    Shared { processes: Option<u16> },
    /// Each instance has a process of its own.
    Process,
    /// Clients send its messages as signals.
    External,
}

impl Default for Hosting {
    fn default() -> Self {
        Hosting::Shared { processes: None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProtocolSource {
    pub main: String,
    pub include: Vec<String>,
    /// The source text of each file, by path.
    pub files: BTreeMap<String, String>,
    pub global_protocol: Option<String>,
}

impl ProtocolSource {
    pub fn load(&self) -> Result<Program, Report> {
        load(&self.main, &self.include, &mut |path| self.files.get(path).cloned())
    }
}

pub fn check_size(network: &Network) -> Result<(), Refusal> {
    if network.roles.len() > limits::ROLES || bytes::encode(network).len() > limits::NETWORK_BYTES {
        let (roles, size) = (limits::ROLES, limits::NETWORK_BYTES);
        return Err(Refusal::Limit(format!(
            "a protocol has at most {roles} roles and {size} bytes once it is compiled; use smaller families"
        )));
    }
    Ok(())
}
