//! What a session is asked to be: the deployment, in the order of the protocol's roles.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use serde::{Deserialize, Serialize};

use crate::ids::AgentId;

/// A deployment of one protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSpec {
    /// What local supervisors keep of messages.
    pub retention: Retention,
    /// One per role, in the order of the protocol's roles.
    pub roles: Vec<RoleSpec>,
    /// When restarts become too many.
    pub budget: RestartBudget,
    /// Absolute path of the deployment file's folder: commands are looked up there first, and workers run in it.
    pub folder: String,
    /// Roles save their state at borders whose number is a multiple of this. At least 1.
    pub checkpoint_every: u64,
    /// How long roles that wait for a silent agent wait for it, in milliseconds, before it is given up.
    pub lost_after_ms: u64,
    /// How long lines and checkpoints of its workers may be.
    pub sizes: Sizes,
    /// By which rules it is judged.
    pub rules: Rules,
    /// Who is restarted when a role fails.
    pub strategy: Strategy,
    /// On which hosts its roles run.
    pub placement: Placement,
    /// Most saved states that a failure may take from a role: whoever would have more waits for the others to save theirs.
    pub max_rollback: Option<NonZeroU32>,
}

/// Why a role under retention `durable` cannot move, before feature level 5 or in a session of the first release.
pub(crate) const STAYS_ON_DISK: &str = "stays where its messages are on disk: its session has the retention `durable`";

impl SessionSpec {
    /// Why a role cannot move to another agent, as a sentence without its subject; `None` if it can.
    pub fn why_immovable(&self, role: RoleId) -> Option<String> {
        let spec = self.roles.get(role.index())?;
        if self.retention == Retention::Durable && self.rules != Rules::Current {
            Some(STAYS_ON_DISK.to_owned())
        } else if spec.mode == Mode::Restart {
            Some("can only begin anew, so all its work would be done again: `session restart` does that".to_owned())
        } else {
            spec.agent.as_ref().map(|agent| format!("may run on `{agent}` only, as its deployment file says"))
        }
    }

    /// Whether a session that was run like this can go on like that. How its workers are run may change, and how often they may fail;
    /// what the log and local supervisors know of its past was made by the rest.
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
    /// What the host of a role has.
    pub labels: BTreeMap<RoleId, LabelConstraint>,
}

/// A label that a role requires or prefers on its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelConstraint {
    /// `gpu`, `zone=a`.
    pub label: String,
    /// Whether it waits for one that has it. If not, it runs elsewhere meanwhile, and goes there when there is one.
    pub required: bool,
}

impl Placement {
    /// The label without which a host cannot have a role.
    pub(crate) fn required(&self, role: RoleId) -> Option<&String> {
        self.labels.get(&role).filter(|constraint| constraint.required).map(|constraint| &constraint.label)
    }

    /// The label with which a host is better for a role than without.
    pub(crate) fn preferred(&self, role: RoleId) -> Option<&String> {
        self.labels.get(&role).filter(|constraint| !constraint.required).map(|constraint| &constraint.label)
    }
}

/// Who is restarted when a role fails. All but the first are what is done without a protocol, to be compared with it: a role
/// starts over as if nothing had been said, with an empty mailbox, and the others remember what was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Strategy {
    /// Those that the recovery line sends back.
    #[default]
    Protocol,
    /// That role alone. The others may wait for it for ever.
    OneForOne,
    /// That role and those that the protocol declares after it.
    RestForOne,
    /// Everybody.
    AllForOne,
}

/// Rules that changed. A session keeps those that it was started under, so that its log leads every node to the same state, also
/// one that replays it with a later version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rules {
    /// Those before format 5: whoever saves its state is told again and again that the stable line stands still, and roles
    /// without state are not waited for.
    Before5,
    /// Those of this version.
    #[default]
    Current,
}

/// How long lines and checkpoints of workers may be. The same for all roles, so that each can take what another one sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizes {
    /// Most bytes of a worker's line, and so of a message.
    pub line_bytes: u64,
    /// Most bytes of a checkpoint in a blob store. Those that come in a line are bounded by that too.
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
    /// Where it may resume.
    pub mode: Mode,
    /// Program and arguments. Never empty.
    pub command: Vec<String>,
    /// Added to the environment of the worker.
    pub environment: BTreeMap<String, String>,
    /// The only agent that may run it; any if `None`.
    pub agent: Option<AgentId>,
    /// A worker that may act and makes no protocol step for this long is killed. `None`: never.
    pub stall_timeout_ms: Option<u64>,
    /// Whether it has no state that matters at a border: each one then counts as a stored checkpoint.
    pub fresh_at_borders: bool,
    /// What its local supervisor makes of the process.
    pub process: ProcessSpec,
}

/// The prefix of an external role's command.
pub const EXTERNAL_COMMAND: [&str; 2] = ["rekindle", "outside"];

/// The environment variable that holds a worker's deadline, in milliseconds of Unix time.
pub const DEADLINE_VARIABLE: &str = "REKINDLE_WANTED_BY";

/// The variable of a worker's environment that holds the number of its role's standbys. Agents of earlier releases ignore it.
pub const STANDBY: &str = "REKINDLE_STANDBY";
/// The most standbys of a role on one agent.
pub const MAX_STANDBY: u16 = 16;

impl RoleSpec {
    /// See [`STANDBY`].
    pub fn standby(&self) -> u16 {
        self.environment.get(STANDBY).and_then(|count| count.parse().ok()).unwrap_or(0).min(MAX_STANDBY)
    }

    /// See [`DEADLINE_VARIABLE`]; `None` if the session has no deadline.
    pub fn wanted_by_ms(&self) -> Option<u64> {
        self.environment.get(DEADLINE_VARIABLE)?.parse().ok()
    }

    /// Whether clients send this role's messages as signals.
    pub fn is_external(&self) -> bool {
        self.command.iter().take(EXTERNAL_COMMAND.len()).eq(&EXTERNAL_COMMAND)
    }
}

/// How the process of a role is kept. Decides nothing here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSpec {
    /// How long a worker that is stopped on purpose has between SIGTERM and SIGKILL, in milliseconds.
    pub grace_ms: u64,
    /// Whether a worker that has done its last event and ends other than with status 0 has failed.
    pub must_exit_with_0: bool,
    /// Whether a line for the log shows that the worker is alive, as `alive` does.
    pub alive_by_log: bool,
    /// Variables whose values the host knows and nobody else.
    pub secrets: BTreeMap<String, Secret>,
    /// What it may take of its host.
    pub limits: ProcessLimits,
    /// Files whose content is the version of its code, for the mode `replay`; the first file that its command names in its folder if
    /// there are none.
    pub version: Vec<String>,
}

/// What a worker may take of its host with all that it starts; as much as there is where there is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLimits {
    /// Most bytes of memory.
    pub memory_bytes: Option<u64>,
    /// Most open files of each process.
    pub open_files: Option<u64>,
    /// Most time on processors, in thousandths of one processor.
    pub cpu_thousandths: Option<u64>,
    /// Most processes and threads at a time.
    pub processes: Option<u64>,
}

/// Where a host finds the value of a variable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Secret {
    /// In this file, without the line break at its end.
    File(String),
    /// In this variable of the local supervisor.
    Variable(String),
}

/// How many failures are answered, and how soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartBudget {
    /// Failures within the window that are answered with the recovery line.
    pub max_restarts: u32,
    /// Length of the window, in milliseconds of entry time.
    pub window_ms: u64,
    /// Whether the next failures are answered by sending ever more roles back to the stable line, before the session pauses.
    pub widen: bool,
    /// How long a role waits that fails again and again. `None` only in sessions that were started before format 4: what
    /// cannot go on ends them, where it pauses later ones, so that their log leads to the same state.
    pub backoff: Option<Backoff>,
}

/// Pauses before the restarts of a role that gets no further: none before the first, then `initial_ms`, then twice as long
/// each time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The delay before the second restart, in milliseconds.
    pub initial_ms: u64,
    /// The maximum delay, in milliseconds.
    pub max_ms: u64,
}

impl Backoff {
    /// How long the process waits that replaces one after so many failures in a row.
    pub(crate) fn pause_ms(self, failures: u32) -> u64 {
        match failures.checked_sub(2) {
            None => 0,
            Some(doublings) => self.initial_ms.saturating_mul(1 << doublings.min(32)).min(self.max_ms),
        }
    }
}
