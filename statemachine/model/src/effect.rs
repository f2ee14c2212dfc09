//! Defines the work that a node does after it applies an app's log entry: directives, history writes, events and measurements.

use std::sync::Arc;

use crate::cluster::leases::Host;
use crate::ids::{AgentId, Generation, SessionId};
use crate::journal::Verdict;
use crate::session::lifecycle::Status;

/// Work for a node after it applies an entry. Every node maintains the history; only the leader has agents and watchers to notify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send this agent the session's current directive.
    Direct {
        host: Host,
        session: Generation,
    },
    Changed(Generation),
    /// A rollback has taken this child out of its parent's run, so the readers of the parent's stream discard its values. May be repeated.
    ChildReplaced {
        parent: Generation,
        child: SessionId,
    },
    Event(Arc<SessionEvent>),
    RevisionsChanged,
    History(HistoryWrite),
    Measured {
        app: String,
        measurement: Measurement,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryWrite {
    Put { key: Vec<u8>, value: Vec<u8> },
    Delete { key: Vec<u8> },
    DeleteRange { from: Vec<u8>, to: Vec<u8> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEvent {
    pub id: SessionId,
    pub generation: Generation,
    /// The app, or `APP.WORKFLOW`.
    pub app: String,
    /// Milliseconds since the start of the session.
    pub at_ms: u64,
    pub kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Started,
    /// The session was assigned to this agent.
    Running(AgentId),
    Waiting,
    /// A recovery. `role` is `None` if the session's agent was lost.
    Recovery {
        cause: String,
        role: Option<String>,
    },
    Paused {
        reason: String,
    },
    Continued,
    Ended {
        status: Status,
        reason: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Measurement {
    /// A session got its first agent, `wait_ms` after it became eligible to start.
    Dequeued {
        wait_ms: u64,
    },
    Attempt {
        workflow: String,
        step: String,
        verdict: Verdict,
        duration_ms: u64,
    },
    Recoveries(u64),
    /// A role dead-lettered a message through its `on failure` branch, or items of a map.
    DeadLetters(u64),
    /// Effects were added to the orphaned steps of a session.
    Orphans(u64),
}
