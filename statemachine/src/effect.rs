//! What `apply` asks the leader to do: orders for local supervisors.
//!
//! An order says what an agent is to make true. Orders may be repeated and may be lost with a leader; the state keeps
//! what is outstanding (`StateMachine::outstanding`), so the next leader sends it again.
//! An agent obeys an order only if its revision is not below the last one it obeyed for that session. The last order alone
//! is enough to act on: whatever the ones before it said, it says again.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Image, RoleId};
use serde::{Deserialize, Serialize};

use crate::agents::Agent;
use crate::command::{Duty, Version};
use crate::features::Level;
use crate::ids::{AgentId, AgentInstance, Epoch, Generation, Incarnation, RecoveryNumber, SessionId, SessionSecret};
pub use crate::outputs::RestartOutputs;
use crate::saved::{BlobName, SavedState};
use crate::spec::SessionSpec;

/// Work for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send an agent its order for a session, which is another one now. It has the size of the session, so it is made by who
    /// sends it: see `StateMachine::order`.
    Send {
        /// To whom.
        agent: AgentId,
        /// Of which session.
        session: SessionId,
    },
    /// Tell an agent's stream that its lease is over, and end the stream.
    Dismiss {
        /// Whom.
        agent: AgentId,
        /// Which run of it.
        instance: AgentInstance,
        /// The run that took its name over, if one did: the dismissed one is not to come back.
        superseded_by: Option<Agent>,
    },
    /// Tell an agent whether its roles are to leave.
    Assign {
        /// Whom.
        agent: AgentId,
        /// What it is to be.
        duty: Duty,
    },
}

/// What an agent is to make true of one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Which session.
    pub session: SessionId,
    /// Which one of that name.
    pub generation: Generation,
    /// The session's epoch.
    pub epoch: Epoch,
    /// Grows with every order of the session.
    pub revision: u64,
    /// Where the roles of the protocol are, in its order. Empty in an order to end.
    pub places: Vec<Place>,
    /// The stable line: the position of each role below which nothing is needed any more. Empty in an order to end.
    pub stable: Vec<u64>,
    /// The blobs that the state refers to, of each role that the receiver runs. Others of these roles may be deleted as
    /// [`BlobName::is_garbage`] says.
    pub blobs: Vec<(RoleId, Vec<BlobName>)>,
    /// Roles of the receiver that somebody wants to save their state, and the number of the border at which they do, besides
    /// those at which they do anyway.
    pub save_at: BTreeMap<RoleId, u64>,
    /// Roles of the receiver that are to leave it where they stand well for that.
    pub leaving: Vec<RoleId>,
    /// Roles that are done and outlive their agents: they have received all that was sent to them, and nobody can say so.
    pub outlived: Vec<RoleId>,
    /// What to make true.
    pub goal: Goal,
    /// The feature level in force. Sent beside the encoded order, where earlier releases ignore it.
    #[serde(skip)]
    pub level: Level,
    /// While a role is near a limit, all roles also checkpoint at borders whose number is a multiple of this. Sent like `level`.
    #[serde(skip)]
    pub save_every: Option<NonZeroU64>,
}

/// Who runs a role, and where that agent is reached.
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
    /// Let these roles do no event, and report their positions. What an earlier order holds stays held until `Run`.
    Freeze {
        /// Which recovery asks.
        recovery: RecoveryNumber,
        /// Roles of this agent; may be empty, if the order only tells that an earlier recovery is over.
        roles: Vec<RoleId>,
    },
    /// Carry out a decision (recovery 0: launch), then acknowledge every role of this agent. Nobody moves on before `Run`.
    Restore(Box<Restore>),
    /// Let all roles run.
    Run,
    /// Stop every worker of the session and forget it.
    End,
}

/// A decision, as an agent needs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Which recovery.
    pub recovery: RecoveryNumber,
    /// What the session's agents know each other by; `None` for a session from before there were secrets.
    pub secret: Option<SessionSecret>,
    /// The compiled protocol.
    pub image: Image,
    /// The deployment.
    pub spec: SessionSpec,
    /// One per role of the protocol, in its order, those of other agents too.
    pub roles: Vec<RoleOrder>,
    /// Whether to wait for an operator: what is to be restarted is stopped and not started, and nobody goes on.
    pub paused: bool,
}

/// Which process a role is, and where it is to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleOrder {
    /// Its process from now on.
    pub incarnation: Incarnation,
    /// Set if it is to be restarted; the others stay as they are.
    pub restart: Option<RestartOrder>,
    /// Floors of its incarnations, for its receivers (see [`Floor`]).
    pub floors: Vec<Floor>,
    /// Whether the receiver must confirm when it has no process of the role any more. The role is not placed elsewhere
    /// until then.
    pub confirm_release: bool,
    /// Of its messages to roles of the receiver, up to which one they were on a disk of its own that is lost: it cannot send them again.
    /// Travels beside the order, where releases that know nothing of it do not look.
    #[serde(skip)]
    pub lost: Counts,
}

/// How to restart a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartOrder {
    /// The events that stand; its position is their number.
    pub history: History,
    /// The position from which the worker runs: the position itself, or before it in mode `replay`.
    pub base: u64,
    /// The checkpoint at `base`, if there is one. Only in the order to the agent that runs the role.
    pub checkpoint: Option<SavedState>,
    /// Messages sent at the position.
    pub sent: Counts,
    /// Messages received at the position.
    pub received: Counts,
    /// How long the process waits before it starts, in milliseconds.
    pub delay_ms: u64,
    /// Whether the process before may have time to end.
    pub gently: bool,
    /// Who has its messages and gives them to whoever runs it now; nobody has to if the agent is empty.
    pub former: Place,
    /// The first incarnation on the agent that runs it now: who has had it or a later one has the messages already.
    pub arrival_incarnation: Incarnation,
    /// Of the code that did the events that stand, as far as it is known.
    pub version: Option<Version>,
    /// What it has given out.
    pub outputs: RestartOutputs,
    /// Where it has saved its state past the stable line, up to `base`.
    pub saved: Vec<u64>,
}

/// Messages of incarnations before `incarnation` with an index above `sent[peer]` are undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    /// The incarnation that started at this floor.
    pub incarnation: Incarnation,
    /// Per peer: how many messages to it stand.
    pub sent: Counts,
}
