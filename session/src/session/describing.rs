//! How the roles of a session are getting on, for whoever looks at it.

use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::Incarnation;

use super::Session;
use crate::role::recent::RoleEvent;
use crate::role::replay::Replay;
use crate::role::{Departure, Role, Said, Stage, Wait};

/// Events that are told at once, of all roles together.
const TOLD: usize = 4_096;

/// How a role is getting on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleNow {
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
    /// As a sentence without its subject; empty if it can go on.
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
    /// Whether its process runs and has written nothing yet.
    pub mute: bool,
}

impl Session {
    /// Each role that runs here.
    pub fn describe(&self, now: Instant) -> Vec<RoleNow> {
        self.roles.iter().map(|(id, role)| self.describe_role(*id, role, now)).collect()
    }

    /// The newest events of a role that stand, at most so many, in their order.
    pub fn newest_events(&self, id: RoleId, most: usize) -> Vec<RoleEvent> {
        let role = self.roles.get(&id);
        role.map_or_else(Vec::new, |role| role.monitor.newest_events(most.min(TOLD / self.roles.len())))
    }

    fn describe_role(&self, id: RoleId, role: &Role, now: Instant) -> RoleNow {
        let state = role.replay.as_ref().map_or(role.monitor.state(), Replay::state);
        RoleNow {
            role: id,
            incarnation: role.incarnation,
            position: role.monitor.position(),
            sent: role.sent().sum(),
            state: role.monitor.state_name(state).to_owned(),
            next: role.monitor.next(state),
            waits_for: self.waits_for(id, role),
            waits: now.saturating_duration_since(if role.wait.is_some() { role.waits_since } else { role.idle_since }),
            awaits: self
                .awaits(id, role)
                .filter(|awaits| awaits.limit().is_none())
                .map(|awaits| awaits.whom().to_vec())
                .unwrap_or_default(),
            idle: now.saturating_duration_since(role.idle_since),
            kept_bytes: role.kept_bytes(),
            remembered: role.monitor.history().steps.len(),
            border: role.monitor.border(),
            mute: role.stage == Stage::Alive && role.said == Said::Nothing,
        }
    }

    /// As a sentence without its subject; nothing if the role can go on.
    fn waits_for(&self, id: RoleId, role: &Role) -> String {
        let waits = match (&role.stage, role.wait) {
            _ if self.suspended => "is stopped until its local supervisor hears from the cluster",
            _ if self.finishing.contains_key(&id) => "finishes a step before it goes back",
            (Stage::Starting, _) => "is being started",
            (Stage::Alive, _) if role.departure == Departure::Asked => "is about to go on in another process",
            (Stage::Alive, _) if role.held && self.recovery.0 == 0 => "waits for the others to start",
            (Stage::Alive, _) if role.held => "waits for a recovery",
            (Stage::Alive, None) if role.is_through() => "has done its last event, and its process has not ended",
            (Stage::Alive | Stage::Exited(_), Some(Wait::Message | Wait::Room)) => {
                return self.awaits(id, role).map_or_else(
                    || "waits for a message that it has had before to come again".to_owned(),
                    |awaits| awaits.sentence(&self.image),
                );
            }
            (Stage::Alive, None) | (Stage::Over | Stage::Exited(_) | Stage::Dying(_), _) => return String::new(),
            (Stage::Alive, Some(Wait::Disk)) => "waits for messages to be written to disk",
            (Stage::Alive, Some(Wait::Stored)) => "waits for its checkpoints to be stored",
            (Stage::Alive, Some(Wait::Others)) => "waits for others to save their states (`max_rollback`)",
            (Stage::Alive, Some(Wait::Reader)) => "does not read what it is sent",
            (Stage::Alive, Some(Wait::Stable | Wait::Kept | Wait::Outside)) => match self.awaits(id, role) {
                Some(awaits) => return awaits.sentence(&self.image),
                None => "waits for the stable line to rise",
            },
            (Stage::Alive, Some(Wait::Relief)) => {
                "is close to a limit, and waits for the cluster to request checkpoints"
            }
            (Stage::Alive, Some(Wait::Outputs)) => "waits for the cluster to commit its outputs",
            (Stage::Alive, Some(Wait::Cluster)) if self.is_external(id) => "waits for the cluster to record a question",
            (Stage::Alive, Some(Wait::Cluster)) => "waits for the cluster to take note of a step",
        };
        waits.to_owned()
    }
}
