//! The commands of applications, their replies and their effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::events::AppEvent;
use super::flow::Debounce;
use super::flow::Flow;
use super::history::Archive;
use super::inbox::Delivery;
use super::journal::Report;
use super::measurements::Measurement;
use super::payload::Payload;
use super::relocation::RelocationRequest;
use super::revision::{RevisionId, RevisionSpec, shared_spec};
use super::rollback::rewind::RewindRequest;
use super::saved::Restore;
use super::schedules::ScheduleControl;
use super::spread::{DelegationId, Place, Stage};
use super::trace::TraceContext;
use crate::ids::{AgentId, AgentInstance, EntryTime, Generation, SessionId};
use crate::shared::Shared;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppCommand {
    // From clients.
    Deploy(#[serde(with = "shared_spec")] Arc<RevisionSpec>),
    DeleteApp {
        app: String,
    },
    Start(Box<Start>),
    Signal(Box<SignalRequest>),
    Control {
        id: SessionId,
        action: Action,
        reason: String,
    },
    // From the leader.
    Tick(Box<Tick>),
    /// Performs the work that is due for a session: ends its delay, fires its timers, starts a child, admits it, or assigns it to `host`.
    Wake {
        session: Generation,
        host: Option<Host>,
    },
    /// Deletes some of the history that has expired, and moves some of its index from the state to the store.
    Expire,
    // From agents.
    Report(Report),
    /// From clients: moves a session to a revision of its app, whose protocol the leader has compiled at the wanted sizes.
    Reshape {
        id: SessionId,
        revision: RevisionId,
        network: Shared<Network>,
    },
    /// From the leader: chooses agents for the roles of a spread session.
    Place(Box<Place>),
    /// From agents: a delegation has reached this stage.
    Delegation(DelegationId, Stage),
    /// From clients.
    Restore(Box<Restore>),
    /// From the leader: starts a requested child that has sizes of its own.
    StartChild(Box<StartChild>),
    /// From clients, once the leader has found the step.
    Rewind(#[serde(with = "crate::named")] Box<RewindRequest>),
    /// From clients: a signal or request for a role with code.
    Send {
        id: SessionId,
        delivery: Box<Delivery>,
    },
    /// From clients: uses the callback with this [name](super::inbox::callback_name).
    Callback {
        id: SessionId,
        name: String,
        payload: Payload,
    },
    /// From clients.
    Schedule(#[serde(with = "crate::named")] Box<ScheduleControl>),
    /// From agents, or from the leader once the agent's lease has ended: no code of this terminated session runs there any more.
    Vacated(Generation, Host),
    /// From clients, once the leader has chosen the agent of a move.
    Relocate(#[serde(with = "crate::named")] Box<RelocationRequest>),
    /// From the leader, once it has uploaded a segment of the history.
    Archive(Box<Archive>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartChild {
    pub parent: Generation,
    pub id: SessionId,
    /// A revision and its protocol at the requested sizes, or why the sizes are invalid.
    pub network: Result<(RevisionId, Shared<Network>), String>,
}

/// One run of an agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Host {
    pub agent: AgentId,
    pub instance: AgentInstance,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    pub app: String,
    pub id: SessionId,
    pub input: Payload,
    pub timeout_ms: Option<u64>,
    pub delay_ms: u64,
    pub labels: BTreeMap<String, String>,
    /// Random; the source of the roles' random numbers and idempotency keys.
    pub seed: [u8; 16],
    /// The leader's choice, if the session can run at once.
    pub host: Option<Host>,
    /// If the sizes are not the app's own: a revision, and its protocol compiled at those sizes.
    pub network: Option<(RevisionId, Shared<Network>)>,
    /// A signal to deliver to the new session, or to the unfinished session that already has the id.
    pub signal: Option<Box<Delivery>>,
    /// Whether the start deletes a finished session that has the id.
    pub reuses_finished: bool,
    pub trace: Option<TraceContext>,
    pub flow: Flow,
    pub debounce: Option<Debounce>,
    /// The prefix of the apps that the session and its descendants may start as children.
    pub apps: String,
}

/// Starts a session for a schedule that is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    pub app: String,
    pub schedule: String,
    pub at: EntryTime,
    pub id: SessionId,
    pub seed: [u8; 16],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalRequest {
    pub id: SessionId,
    pub role: String,
    pub label: String,
    pub payload: Payload,
    /// If set, the signal is accepted only as the answer to the question with this number.
    pub question: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Cancel,
    Terminate,
    Pause,
    Resume,
    Upgrade,
    Delete,
    /// Resumes the session and accepts a divergent replay: the role continues on its new path, and its dependants roll back.
    ResumeWithRollback,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppReply {
    Done,
    Deployed {
        revision: u64,
        created: bool,
    },
    Started {
        created: bool,
    },
    /// A signal is stored, but its external role has no open question.
    Buffered,
    /// A debounced start has replaced the input of this session.
    Debounced {
        id: SessionId,
    },
}

/// Why an [`AppCommand`] was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error(
        "no app `{0}` is deployed\nhint: deploy it with `rekindle deploy FILE`; `rekindle app list` shows the apps"
    )]
    UnknownApp(String),
    #[error("no session `{0}`")]
    UnknownSession(SessionId),
    #[error("the id `{0}` belongs to a session of another app or of a deployment file\nhint: choose another id")]
    IdInUse(SessionId),
    #[error("session `{0}` has finished")]
    Finished(SessionId),
    #[error("session `{0}` has not finished\nhint: cancel or terminate it first")]
    Unfinished(SessionId),
    #[error("session `{0}` is not paused")]
    NotPaused(SessionId),
    #[error(
        "question {0} is not open: it was answered, has expired, or has not been asked\n\
             hint: `rekindle session show` prints the open questions"
    )]
    StaleQuestion(u64),
    #[error("{0}; retry later")]
    QueueFull(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Limit(String),
    /// The session has changed since the leader or an agent proposed the command.
    #[error("the session has finished or was assigned to another agent")]
    Stale,
    #[error("{0}")]
    UnknownWorkflow(String),
    #[error("the callback is not open: it was used, has expired, or never existed")]
    UnknownCallback,
    /// The entry's [`Lookups`](super::history::Lookups) are too old. The command had no effect, and may be proposed again.
    #[error("the history has changed since the leader read it; retry")]
    StaleLookup,
}

/// Work for a node after it applies an entry. Every node maintains the history; only the leader has agents and watchers to notify.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppEffect {
    /// Send this agent the session's current directive.
    Direct {
        host: Host,
        session: Generation,
    },
    Changed(Generation),
    Event(Arc<AppEvent>),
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
