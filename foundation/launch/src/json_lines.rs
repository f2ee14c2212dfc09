//! The command that runs a JSON-lines worker as the role of an app.

use std::collections::BTreeMap;

use rekindle_protocol::image::Machine;
use serde::{Deserialize, Serialize};

/// The command's one argument is a [`Spec`] in JSON.
pub const COMMAND: [&str; 2] = ["rekindle", "json-lines"];

/// How a role's worker is started. Stored revisions hold it, so each new field has a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The protocol's roles and families.
    pub roles: Vec<String>,
    pub fresh_at_borders: bool,
    pub line_bytes: u64,
    /// The role's state machine, only in mode `stateless`. Its peer ids are indices into `roles`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Machine>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
    /// The delay between SIGTERM and SIGKILL when the session is cancelled; `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// After a rollback, a step is found by its key alone. The revisions of release 0.8.0 and earlier also compare its round.
    #[serde(default)]
    pub claims_by_key: bool,
}

/// Stall detection: a worker that is not blocked and produces no output for the timeout is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    pub timeout_ms: u64,
    /// Whether a log line counts as a heartbeat.
    pub alive_by_log: bool,
}
