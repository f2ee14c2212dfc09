//! Session events for clients that watch many sessions. They are effects, so every node derives the same events from the log.

use std::sync::Arc;

use super::command::AppEffect;
use super::revision::RevisionSpec;
use super::session::AppSession;
use super::summary::Status;
use crate::ids::{AgentId, EntryTime, Epoch, Generation, SessionId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppEvent {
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

pub(super) fn event(session: &AppSession, spec: &RevisionSpec, now: EntryTime, kind: Kind) -> AppEffect {
    let (id, generation, at_ms) = (session.id.clone(), session.generation, now.0.saturating_sub(session.started.0));
    AppEffect::Event(Arc::new(AppEvent { id, generation, app: spec.name(), at_ms, kind }))
}

/// A session before a rule changes it.
#[derive(Clone, Copy)]
pub(super) struct Before {
    epoch: Epoch,
    status: Status,
}

impl Before {
    pub(super) fn of(session: &AppSession) -> Self {
        Before { epoch: session.epoch, status: Status::of(&session.phase) }
    }

    /// The events for the changes that a rule made. `recoveries` is the number of recoveries that the rule added.
    pub(super) fn changes(self, session: &AppSession, spec: &RevisionSpec, recoveries: usize) -> Vec<Kind> {
        let (status, roles) = (Status::of(&session.phase), &session.network(spec).roles);
        let added = session.recoveries.iter().skip(session.recoveries.len().saturating_sub(recoveries));
        let mut kinds = Vec::new();
        for recovery in added {
            let role = recovery.role.and_then(|role| roles.get(role.index())).map(|role| role.name.clone());
            kinds.push(Kind::Recovery { cause: recovery.cause.clone(), role });
        }
        if self.status == Status::Paused && status != Status::Paused {
            kinds.push(Kind::Continued);
        }
        kinds.extend(match status {
            Status::Running if session.epoch != self.epoch => session.host().map(|it| Kind::Running(it.agent.clone())),
            _ if status == self.status => None,
            Status::Waiting => Some(Kind::Waiting),
            Status::Paused => session.pause.as_ref().map(|pause| Kind::Paused { reason: pause.reason.clone() }),
            _ => None,
        });
        kinds
    }
}
