//! Defines the directives (orders) that the leader sent to agents.
//!
//! A directive describes the state that an agent must reach. Directives may be duplicated, or lost with a leader; the
//! state records which are outstanding (`View::outstanding`), so the next leader resends them. An agent ignores
//! a directive whose revision is below the last one that it carried out for that session. Each is self-contained, so
//! the latest one is enough.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::{AgentId, Epoch, Generation, Incarnation, RecoveryNumber, SessionId, SessionSecret};
use rekindle_model::values::checkpoint_files::BlobName;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use serde::{Deserialize, Serialize};

use crate::command::Version;
pub use crate::outputs::RestartOutputs;
use crate::saved::SavedState;
use crate::spec::SessionSpec;

/// Names a directive that an entry has changed. [`View::order`](crate::View::order) builds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectiveChange {
    pub agent: AgentId,
    pub session: SessionId,
}

/// A directive: the state that an agent must reach for one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub session: SessionId,
    pub generation: Generation,
    /// The session's epoch.
    pub epoch: Epoch,
    /// Increases with every directive of the session.
    pub revision: u64,
    /// The location of each role, in the protocol's order. Empty if the goal is `End`.
    pub places: Vec<Place>,
    /// The stable line: for each role, the position below which nothing is needed any more. Empty if the goal is `End`.
    pub stable: Vec<u64>,
    /// For each role that the receiver runs, the blobs that the state refers to.
    pub blobs: Vec<(RoleId, Vec<BlobName>)>,
    /// The receiver's roles that must take an additional checkpoint, with the number of the border at which to take it.
    pub save_at: BTreeMap<RoleId, u64>,
    /// The receiver's roles that must move away once they reach a suitable position.
    pub leaving: Vec<RoleId>,
    /// Finished roles whose agents are gone. They have received everything that was sent to them, but no agent is left
    /// to acknowledge it.
    pub outlived: Vec<RoleId>,
    /// The state to reach.
    pub goal: Goal,
    /// The feature level in force. Sent beside the encoded directive, where earlier releases ignore it.
    #[serde(skip)]
    pub level: Level,
    /// While a role is near a limit, all roles also checkpoint at borders whose number is a multiple of this. Sent like `level`.
    #[serde(skip)]
    pub save_every: Option<NonZeroU64>,
}

/// The agent that runs a role, and its address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The agent; empty while none runs the role.
    pub agent: AgentId,
    /// Its `host:port`; empty while none runs the role.
    pub address: String,
}

/// The state an agent is to bring its roles of a session to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// Freeze these roles and report their positions. Roles frozen by an earlier directive stay frozen until `Run`.
    Freeze {
        /// The recovery that needs the positions.
        recovery: RecoveryNumber,
        /// Roles of this agent; may be empty if the directive only announces that an earlier recovery is over.
        roles: Vec<RoleId>,
    },
    /// Carry out a decision (the launch is recovery 0), then acknowledge every role of this agent. No role continues
    /// before `Run`.
    Restore(Box<Restore>),
    /// Let all roles run.
    Run,
    /// Stop every worker of the session and discard its state.
    End,
}

/// A recovery's decision, in the form that an agent needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub recovery: RecoveryNumber,
    /// Authenticates the session's agents to each other; `None` for a session that predates secrets.
    pub secret: Option<SessionSecret>,
    /// The compiled protocol.
    pub image: Image,
    /// The deployment.
    pub spec: SessionSpec,
    /// One per role, in the protocol's order, including the roles of other agents.
    pub roles: Vec<RoleOrder>,
    /// Whether the session waits for an operator: roles to be restarted are stopped but not started, and no role
    /// continues.
    pub paused: bool,
}

/// The incarnation and restart instructions for one role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleOrder {
    /// The role's incarnation from now on.
    pub incarnation: Incarnation,
    /// Set if it is to be restarted; the others stay as they are.
    pub restart: Option<RestartOrder>,
    /// Floors of its incarnations, for its receivers (see [`Floor`]).
    pub floors: Vec<Floor>,
    /// Whether the receiver must confirm when it has no process of the role any more. The role is not placed elsewhere
    /// until then.
    pub confirm_release: bool,
    /// For each of the receiver's roles, the index up to which this role's messages were on a lost disk and cannot be
    /// resent. Sent beside the encoded directive, where earlier releases ignore it.
    #[serde(skip)]
    pub lost: Counts,
}

/// How to restart a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartOrder {
    /// The events that survive the recovery; their number is the role's position.
    pub history: History,
    /// The position from which the worker runs: the position itself, or before it in mode `replay`.
    pub base: u64,
    /// The checkpoint at `base`, if there is one. Sent only to the agent that runs the role.
    pub checkpoint: Option<SavedState>,
    /// Messages sent at the position.
    pub sent: Counts,
    /// Messages received at the position.
    pub received: Counts,
    /// How long the process waits before it starts, in milliseconds.
    pub delay_ms: u64,
    /// Whether the previous process gets a grace period to exit.
    pub gently: bool,
    /// The agent that holds the role's messages and hands them to its new agent. An empty agent means no handover.
    pub former: Place,
    /// The role's first incarnation on its current agent. An agent that has run this or a later one already has the
    /// messages.
    pub arrival_incarnation: Incarnation,
    /// The version of the code that produced the surviving events, if known.
    pub version: Option<Version>,
    /// The outputs that the role has emitted.
    pub outputs: RestartOutputs,
    /// The positions of its checkpoints after the stable line, up to `base`.
    pub saved: Vec<u64>,
}

/// Messages of incarnations before `incarnation` with an index above `sent[peer]` are undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// The incarnation that started at this floor.
    pub incarnation: Incarnation,
    /// Per peer: how many of the messages sent to it survive.
    pub sent: Counts,
}
