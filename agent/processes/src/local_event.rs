//! Local events, reported to the program that embeds the agent.

use std::sync::Arc;

use rekindle_statemachine::ids::{Incarnation, NodeId, SessionId};

/// Receives local events.
pub type EventHook = Arc<dyn Fn(&LocalEvent) + Send + Sync>;

/// An event on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// A worker process has started.
    WorkerStarted {
        session: SessionId,
        /// The role that it plays.
        role: String,
        /// The role's incarnation.
        incarnation: Incarnation,
        /// Its pid, which is also the id of its process group.
        pid: u32,
    },
    /// A worker is about to be killed by `AgentConfig::faults`. Reported before the kill.
    WorkerCrashedByFault {
        session: SessionId,
        /// The role that it plays.
        role: String,
        /// The role's incarnation.
        incarnation: Incarnation,
        /// Its completed events.
        events: u64,
        /// The last known leader of the cluster.
        leader: Option<NodeId>,
    },
    /// The cluster permanently rejected a report about a role. The session ends, unless the report was only a
    /// checkpoint.
    ReportRefused {
        /// The session that the report was about.
        session: SessionId,
        /// Why the cluster rejected it.
        reason: String,
    },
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
