//! Defines the name and the argument of `rekindle json-lines`, the command that runs a JSON-lines worker as the role of an app.

use std::collections::BTreeMap;

use rekindle_protocol::image::Machine;
use rekindle_protocol::recovery::policy::Mode;
use serde::{Deserialize, Serialize};

/// The command's one argument is a [`Spec`] in JSON.
pub const COMMAND: [&str; 2] = ["rekindle", "json-lines"];
const DEFAULT_GRACE_MS: u64 = 1_000;
/// The variable in which a session's workers get its deadline, in milliseconds of Unix time.
pub const DEADLINE_VARIABLE: &str = "REKINDLE_WANTED_BY";

/// How a role's worker is started. Stored revisions hold it, so each new field has a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Spec {
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The protocol's roles and families.
    pub roles: Vec<String>,
    pub fresh_at_borders: bool,
    pub line_bytes: u64,
    /// The state machine of a stateless role in a revision of release 0.8.0 or earlier. Its peer ids are indices into `roles`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Machine>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// After a rollback, a step is found by its key alone. The revisions of release 0.8.0 and earlier also compare its round.
    #[serde(default)]
    pub claims_by_key: bool,
    /// The revisions of release 0.8.0 and earlier have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// The role's state machine in any mode, like `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub states: Option<Machine>,
    /// Replaces `states` if those are larger, or depend on the sizes of a session's families.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<Protocol>,
    /// The worker saves at each border whose number is a multiple of this. Without it, only when the agent asks for a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_every: Option<u64>,
    /// The maximum size of a checkpoint file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_bytes: Option<u64>,
    /// The role is done after its last event, however its worker exits.
    #[serde(default)]
    pub ignores_exit_status: bool,
    /// A `publish` line sets the role's published value. Otherwise it emits a stream item.
    #[serde(default)]
    pub publishes_value: bool,
}

impl Spec {
    pub fn mode(&self) -> Mode {
        self.mode.unwrap_or(if self.machine.is_some() { Mode::Stateless } else { Mode::Replay })
    }

    /// The delay between SIGTERM and SIGKILL on a planned stop.
    pub fn grace_ms(&self) -> u64 {
        self.grace_ms.unwrap_or(DEFAULT_GRACE_MS)
    }
}

/// A global protocol, with the text of each module by its path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protocol {
    pub main: String,
    pub include: Vec<String>,
    pub files: BTreeMap<String, String>,
    pub name: Option<String>,
}

/// Stall detection: a worker that is not blocked and produces no output for the timeout is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub timeout_ms: u64,
    /// Whether a log line counts as a heartbeat.
    pub alive_by_log: bool,
}
