//! Presents a deployment session that a release up to 0.8.0 stored in the form of an app session.

use rekindle_model::cluster::clock::SessionClock;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::import::NO_REVISION;
use rekindle_model::journal::{LogLine, Recovery};
use rekindle_model::limits;
use rekindle_model::reply::Outcome;
use rekindle_model::session::Outputs;
use rekindle_model::session::activity::Log;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::{Details, RoleDetails, Summary};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::{Image, RoleId};

use crate::deployments::Deployments;
use crate::events::SessionEventKind;
use crate::import::json;
use crate::rules::garbage_collection::at_latest_line;
use crate::session::{Phase, Role, Session};

/// A stored deployment session, with what is needed to display it.
#[derive(Clone, Copy, Debug)]
pub struct StoredSession<'a> {
    pub session: &'a Session,
    pub image: &'a Image,
}

impl Deployments {
    pub fn stored_session(&self, id: &SessionId) -> Option<StoredSession<'_>> {
        let (session, image) = self.session_with_protocol(id).ok()?;
        Some(StoredSession { session, image })
    }
}

impl StoredSession<'_> {
    /// A copy whose stable line is the one at which an import starts.
    pub fn at_latest_line(&self) -> Session {
        at_latest_line(self.session, self.image)
    }

    /// The name of its protocol stands for the app. An unfinished session is paused, since no agent runs it.
    pub fn summary(&self, clock: SessionClock) -> Summary {
        let session = self.session;
        let (status, reason, finished) = match &session.phase {
            Phase::Ended { outcome, reason, time } => {
                let status = match outcome {
                    Outcome::Completed => Status::Completed,
                    Outcome::Failed => Status::Failed,
                    Outcome::Cancelled => Status::Cancelled,
                };
                (status, reason.as_ref().map_or_default(ToString::to_string), Some(real_time(clock, *time)))
            }
            Phase::Gathering(_) | Phase::Restoring(_) | Phase::Running => (Status::Paused, self.pause_reason(), None),
        };
        Summary {
            id: session.id.clone(),
            generation: session.generation,
            app: self.image.name.clone(),
            revision: NO_REVISION,
            status,
            reason,
            started: real_time(clock, session.started),
            finished,
            labels: <_>::default(),
            inherited_labels: <_>::default(),
            has_children: false,
            agent: None,
            workflow: String::new(),
            flow: <_>::default(),
            orphans: 0,
            resolutions: Vec::new(),
            provenance: None,
            erased_blobs: Vec::new(),
            erased_at: 0,
            versions: <_>::default(),
        }
    }

    fn pause_reason(&self) -> String {
        let id = &self.session.id;
        let reason =
            format!("an earlier release started it; `rekindle session start FILE --session {id}` continues it");
        match &self.session.paused {
            Some(pause) => format!("{reason}; it was paused before: {}", pause.reason),
            None => reason,
        }
    }

    /// Each failure of a role counts as a recovery, and the stored stderr tails make up the log.
    pub fn details(&self, clock: SessionClock) -> Details {
        let Self { session, image } = *self;
        let (mut recoveries, mut log) = (Vec::new(), Log::default());
        for event in &session.events {
            let time = real_time(clock, event.time);
            match &event.kind {
                SessionEventKind::RoleFailed { role, cause, .. } => {
                    let cause = format!("role `{}` {}", image.role_name(*role), cause.describe(session.spec.rules));
                    recoveries.push(Recovery { time, cause, role: Some(*role), stays_down: false, death: None });
                }
                SessionEventKind::StderrTail { role, words, .. } => {
                    for line in words.lines() {
                        log.push(LogLine { time, role: *role, level: "info".to_owned(), text: line.to_owned() });
                    }
                }
                _ => {}
            }
        }
        recoveries.drain(..recoveries.len().saturating_sub(limits::SUMMARY_ENTRIES));
        let roles = image.roles.iter().zip(&session.spec.roles).zip(&session.roles);
        let roles = roles.map(|((name, spec), role)| RoleDetails {
            name: name.clone(),
            external: spec.is_external(),
            question: None,
            deadline: None,
            outputs: released_outputs(role),
            agents: Vec::new(),
        });
        Details {
            input: Payload::default(),
            result: None,
            result_role: RoleId(0),
            roles: roles.collect(),
            steps: Vec::new(),
            branches: Vec::new(),
            recoveries,
            log,
            rollbacks: Vec::new(),
            orphaned: Vec::new(),
            published: <_>::default(),
            waits: Vec::new(),
            exchanges: Vec::new(),
            timeline: <_>::default(),
            unread: Vec::new(),
            used_callbacks: Vec::new(),
            withdrawn_callbacks: Vec::new(),
            patches_off: Vec::new(),
        }
    }
}

fn released_outputs(role: &Role) -> Outputs {
    let count = role.outputs(0).last().map_or(0, |(number, _)| number);
    Outputs { count, recent: role.outputs(0).map(|(_, text)| json(text)).collect() }
}

fn real_time(clock: SessionClock, time: EntryTime) -> EntryTime {
    EntryTime(time.0.saturating_add_signed(clock.offset_ms().unwrap_or_default()))
}
