//! References to one unfinished session as it was at one entry. They stay readable while later entries are applied.

use std::ops::Deref;

use rekindle_model::session::offloaded::{OffloadedSession, RecordId, SessionRecord};
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::shared::Shared;

/// A session with its past.
#[derive(Clone, Debug)]
pub struct SessionRef(Shared<Session>);

impl Deref for SessionRef {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.0
    }
}

/// A session whose past may be offloaded.
#[derive(Debug)]
pub struct HeadRef(Form);

#[derive(Debug)]
enum Form {
    Loaded(Shared<Session>),
    Offloaded(Shared<OffloadedSession>),
}

impl HeadRef {
    /// The whole session, or else the record that has its past.
    pub fn loaded(&self) -> Result<SessionRef, RecordId> {
        match &self.0 {
            Form::Loaded(session) => Ok(SessionRef(session.clone())),
            Form::Offloaded(session) => Err(session.past.record),
        }
    }

    /// A copy of the whole session, which changes nothing in the state. `None` if the record is not the one that the session lacks.
    pub fn with_record(&self, record: SessionRecord) -> Option<SessionRef> {
        let Form::Offloaded(session) = &self.0 else { return None };
        (record.id == session.past.record)
            .then(|| SessionRef(Shared::new(OffloadedSession::clone(session).load(record))))
    }
}

impl From<Shared<Session>> for HeadRef {
    fn from(session: Shared<Session>) -> Self {
        HeadRef(Form::Loaded(session))
    }
}

impl From<Shared<OffloadedSession>> for HeadRef {
    fn from(session: Shared<OffloadedSession>) -> Self {
        HeadRef(Form::Offloaded(session))
    }
}

impl Deref for HeadRef {
    type Target = SessionHead;

    fn deref(&self) -> &SessionHead {
        match &self.0 {
            Form::Loaded(session) => &**session,
            Form::Offloaded(session) => &**session,
        }
    }
}
