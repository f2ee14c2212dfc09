//! The current state of a role, for operators.

use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;

use super::config::Config;
use super::rules::waits::awaits;
use crate::role::{Departure, Role, Stage, StdoutState, Wait};

/// The current status of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleStatus {
    /// Which.
    pub role: RoleId,
    /// Its process.
    pub incarnation: Incarnation,
    /// Events that stand.
    pub position: u64,
    /// Messages that it has sent.
    pub sent: u64,
    /// Name of the state that its process is in.
    pub state: String,
    /// What that state allows, `peer!label` or `peer?label`.
    pub next: Vec<String>,
    /// As a sentence without its subject; empty if it can continue.
    pub waits_for: String,
    /// For how long it has.
    pub waits: Duration,
    /// Of whom one has to do something first, if it waits for other roles.
    pub awaits: Vec<RoleId>,
    /// Since its last event, or since it could act again.
    pub idle: Duration,
    /// Of messages that are kept for it.
    pub kept_bytes: usize,
    /// Events that are remembered of it.
    pub remembered: usize,
    /// Number of the last border that it passed.
    pub border: u64,
    /// Whether its process is running and has not written a line yet.
    pub has_written_nothing: bool,
}

/// `interruption` replaces the role's own reason to wait.
pub(super) fn role(config: &Config, id: RoleId, role: &Role, interruption: Option<&str>, now: Instant) -> RoleStatus {
    let state = role.state();
    RoleStatus {
        role: id,
        incarnation: role.incarnation,
        position: role.monitor.position(),
        sent: role.sent().sum(),
        state: role.monitor.state_name(state).to_owned(),
        next: role.monitor.next(state),
        waits_for: interruption.map_or_else(|| waits_for(config, id, role), str::to_owned),
        waits: now.saturating_duration_since(if role.wait.is_some() { role.waits_since } else { role.idle_since }),
        awaits: awaits(config, id, role)
            .filter(|awaits| awaits.limit().is_none())
            .map(|awaits| awaits.peers().to_vec())
            .unwrap_or_default(),
        idle: now.saturating_duration_since(role.idle_since),
        kept_bytes: role.kept_bytes(),
        remembered: role.monitor.history().steps.len(),
        border: role.monitor.border(),
        has_written_nothing: role.stage == Stage::Alive && role.stdout == StdoutState::Empty,
    }
}

/// As a sentence without its subject; nothing if the role can continue.
fn waits_for(config: &Config, id: RoleId, role: &Role) -> String {
    let waits = match (&role.stage, role.wait) {
        (Stage::Starting, _) => "is being started",
        (Stage::Alive, _) if role.departure == Departure::Asked => "is about to continue in another process",
        (Stage::Alive, _) if role.held && config.recovery.0 == 0 => "waits for the others to start",
        (Stage::Alive, _) if role.held => "waits for a recovery",
        (Stage::Alive, None) if role.has_finished_events() => {
            "has finished its last event, but its process has not exited"
        }
        (Stage::Alive | Stage::Exited(_), Some(Wait::Message | Wait::Capacity)) => {
            return awaits(config, id, role).map_or_else(
                || "waits for a message to be redelivered".to_owned(),
                |awaits| awaits.sentence(&config.image),
            );
        }
        (Stage::Alive, None) | (Stage::Over | Stage::Exited(_) | Stage::Dying(_), _) => return String::new(),
        (Stage::Alive, Some(Wait::Disk)) => "waits for messages to be written to disk",
        (Stage::Alive, Some(Wait::Stored)) => "waits for its checkpoints to be stored",
        (Stage::Alive, Some(Wait::Others)) => "waits for other roles to checkpoint (`max_rollback`)",
        (Stage::Alive, Some(Wait::Reader)) => "is not reading its input",
        (Stage::Alive, Some(Wait::Stable | Wait::StoredSession | Wait::Outside)) => match awaits(config, id, role) {
            Some(awaits) => return awaits.sentence(&config.image),
            None => "waits for the stable line to rise",
        },
        (Stage::Alive, Some(Wait::Relief)) => "is close to a limit, and waits for the cluster to request checkpoints",
        (Stage::Alive, Some(Wait::Outputs)) => "waits for the cluster to commit its outputs",
        (Stage::Alive, Some(Wait::Cluster)) if config.is_external(id) => "waits for the cluster to record a question",
        (Stage::Alive, Some(Wait::Cluster)) => "waits for the cluster to record a step",
    };
    waits.to_owned()
}
