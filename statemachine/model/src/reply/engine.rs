//! Defines the replies to the commands of apps and sessions, and the errors with which those commands are refused.

use serde::{Deserialize, Serialize};

use crate::ids::{Generation, SessionId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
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
    /// A start has buffered its signal under this number, but the role has stopped waiting and may be about to return.
    Late {
        session: Generation,
        signal: u64,
    },
    /// A command for several sessions has been applied to all but these.
    Except(Vec<(Generation, Refusal)>),
}

/// Why an application's command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error(
        "no app `{0}` is deployed\nhint: deploy it with `rekindle deploy FILE`; `rekindle app list` shows the apps"
    )]
    UnknownApp(String),
    #[error("no session `{0}`")]
    UnknownSession(SessionId),
    #[error("the id `{0}` belongs to a session of another app, workflow or deployment file\nhint: choose another id")]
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
    /// The entry's `Lookups` are too old. The command had no effect, and may be proposed again.
    #[error("the history has changed since the leader read it; retry")]
    StaleLookup,
    #[error("the callback is not open: it was withdrawn, because a repair or a rollback has taken its question back")]
    WithdrawnCallback,
}
