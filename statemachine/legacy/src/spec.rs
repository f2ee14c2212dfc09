//! Defines the settings of a deployment-file session, such as placement and restart strategy, as releases up to 0.8.0 stored them, in the
//! order of the protocol's roles.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use rekindle_model::cluster::workers::{ProcessLimits, Secret};
use rekindle_model::ids::AgentId;
use rekindle_model::reply::reasons::Immovable;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use serde::{Deserialize, Serialize};

/// A deployment of one protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSpec {
    /// How agents retain messages.
    pub retention: Retention,
    /// One per role, in the order of the protocol's roles.
    pub roles: Vec<RoleSpec>,
    /// The limit on restarts.
    pub budget: RestartBudget,
    /// Absolute path of the deployment file's directory: commands are looked up there first, and workers run in it.
    pub folder: String,
    /// Roles checkpoint at borders whose number is a multiple of this. At least 1.
    pub checkpoint_every: u64,
    /// How long roles wait for an unresponsive agent before it is treated as lost, in milliseconds.
    pub lost_after_ms: u64,
    /// The size limits of its workers' lines and checkpoints.
    pub sizes: Sizes,
    /// The version of the rules that applies to the session.
    pub rules: Rules,
    /// Which roles are restarted when one fails.
    pub strategy: Strategy,
    /// On which hosts its roles run.
    pub placement: Placement,
    /// The most checkpoints that a failure may undo for a role. A role at this limit waits for the others to
    /// checkpoint.
    pub max_rollback: Option<NonZeroU32>,
}

impl SessionSpec {
    /// Why a role cannot move to another agent; `None` if it can.
    pub fn why_immovable(&self, role: RoleId) -> Option<Immovable> {
        let spec = self.roles.get(role.index())?;
        if self.retention == Retention::Durable && self.rules != Rules::Current {
            Some(Immovable::OnDisk)
        } else if spec.mode == Mode::Restart {
            Some(Immovable::Restarts)
        } else {
            spec.agent.as_ref().map(|agent| Immovable::Pinned { agent: agent.0.clone() })
        }
    }

    /// Whether a running session can switch from this spec to `other`. Process settings and the restart budget may
    /// change. The rest may not, because the recorded history in the log and on the agents depends on it.
    pub(crate) fn can_become(&self, other: &SessionSpec) -> bool {
        let rest = |spec: &SessionSpec| {
            let mut rest = spec.clone();
            (rest.folder, rest.budget, rest.lost_after_ms) = (String::new(), self.budget, 0);
            for role in &mut rest.roles {
                (role.command, role.environment) = (Vec::new(), BTreeMap::new());
                (role.stall_timeout_ms, role.process) = (None, ProcessSpec::default());
            }
            rest
        };
        rest(self) == rest(other)
    }
}

/// On which hosts the roles of a session run, if their specs do not name an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The label over whose values they are spread, such as `zone`; over hosts if `None`.
    pub spread: Option<String>,
    /// The label that each role's host should have.
    pub labels: BTreeMap<RoleId, LabelConstraint>,
}

/// A label that a role requires or prefers on its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelConstraint {
    /// For example `gpu` or `zone=a`.
    pub label: String,
    /// Whether the role waits for a host with the label. If not, it runs elsewhere and moves once there is one.
    pub required: bool,
}

impl Placement {
    /// The label that the role's host must have.
    pub(crate) fn required(&self, role: RoleId) -> Option<&String> {
        self.labels.get(&role).filter(|constraint| constraint.required).map(|constraint| &constraint.label)
    }

    /// The label that the role's host should preferably have.
    pub(crate) fn preferred(&self, role: RoleId) -> Option<&String> {
        self.labels.get(&role).filter(|constraint| !constraint.required).map(|constraint| &constraint.label)
    }
}

/// Which roles are restarted when one fails. All but the first are conventional strategies that ignore the protocol,
/// and exist for comparison: a role starts over with an empty mailbox, while the others keep their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Strategy {
    /// The roles that the recovery line rolls back.
    #[default]
    Protocol,
    /// Only the failed role. The others may wait for it forever.
    OneForOne,
    /// The failed role and those that the protocol declares after it.
    RestForOne,
    /// All roles.
    AllForOne,
}

/// A version of the rules. A session keeps the version that it started under, so that its log replays to the same state
/// on later releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rules {
    /// The rules before format 5. Among other differences, a stalled stable line is reported at every checkpoint, and
    /// the line does not wait for stateless roles.
    Before5,
    /// The current rules.
    #[default]
    Current,
}

/// Size limits for workers' lines and checkpoints. The same for all roles, so that each can receive what another sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// The maximum size of a worker's line, and thus of a message.
    pub line_bytes: u64,
    /// The maximum size of a checkpoint in a blob store. A checkpoint sent in a line is also bounded by `line_bytes`.
    pub checkpoint_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Sizes { line_bytes: 4 << 20, checkpoint_bytes: 1 << 30 }
    }
}

/// How one role is run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSpec {
    /// The recovery mode, which determines where the role can resume.
    pub mode: Mode,
    /// Program and arguments. Never empty.
    pub command: Vec<String>,
    /// Added to the environment of the worker.
    pub environment: BTreeMap<String, String>,
    /// The only agent that may run it; any if `None`.
    pub agent: Option<AgentId>,
    /// A worker that may act and makes no protocol step for this long is killed. `None`: never.
    pub stall_timeout_ms: Option<u64>,
    /// Whether the role is stateless at borders, so that each border counts as a stored checkpoint.
    pub fresh_at_borders: bool,
    /// How the agent supervises the process.
    pub process: ProcessSpec,
}

/// The prefix of an external role's command.
pub const EXTERNAL_COMMAND: [&str; 2] = ["rekindle", "outside"];

impl RoleSpec {
    /// Whether clients send this role's messages as signals.
    pub fn is_external(&self) -> bool {
        self.command.iter().take(EXTERNAL_COMMAND.len()).eq(&EXTERNAL_COMMAND)
    }
}

/// How a role's process is supervised. The state machine only passes this on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// How long a worker that is stopped on purpose has between SIGTERM and SIGKILL, in milliseconds.
    pub grace_ms: u64,
    /// Whether a worker that has done its last event and ends other than with status 0 has failed.
    pub must_exit_with_0: bool,
    /// Whether a log line counts as a heartbeat, as `alive` does.
    pub alive_by_log: bool,
    /// Environment variables whose values only the host knows.
    pub secrets: BTreeMap<String, Secret>,
    /// Its resource limits.
    pub limits: ProcessLimits,
    /// The files whose content defines the code version, for the mode `replay`. If empty, the first file in the
    /// deployment's directory that the command names.
    pub version: Vec<String>,
}

/// How many failures are recovered, and after what delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartBudget {
    /// Maximum number of failures within the window that are recovered with the recovery line.
    pub max_restarts: u32,
    /// Length of the window, in milliseconds of entry time.
    pub window_ms: u64,
    /// Whether further failures roll back more and more roles to the stable line before the session pauses.
    pub widen: bool,
    /// The restart delay for a role in a crash loop. `None` only in sessions started before format 4. Those fail where
    /// later ones pause, so that their logs replay to the same state.
    pub backoff: Option<Backoff>,
}

/// The restart delay for a role that makes no progress: none at first, then `initial_ms`, then doubling each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The delay before the second restart, in milliseconds.
    pub initial_ms: u64,
    /// The maximum delay, in milliseconds.
    pub max_ms: u64,
}

impl Backoff {
    /// The delay before the restart that follows `failures` consecutive failures.
    pub(crate) fn pause_ms(self, failures: u32) -> u64 {
        match failures.checked_sub(2) {
            None => 0,
            Some(doublings) => self.initial_ms.saturating_mul(1 << doublings.min(32)).min(self.max_ms),
        }
    }
}
