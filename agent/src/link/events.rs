//! Defines the events that tell the program which embeds the agent that the leader or the agent's lease has changed.

use std::sync::Arc;

use rekindle_model::ids::NodeId;

/// Receives local events.
pub type EventHook = Arc<dyn Fn(&LocalEvent) + Send + Sync>;

/// A change of the agent's leader or lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// Another node has become the leader.
    LeaderChanged {
        /// The leader.
        node: NodeId,
    },
    /// No leader renewed the lease in time: the workers are frozen until one confirms it.
    Suspended,
    /// The lease was renewed, and the workers resume.
    Resumed,
    /// The lease ended. Every worker of this agent is gone, and it continues as a new instance.
    LeaseLost {
        /// Why the lease was lost.
        why: String,
    },
}
