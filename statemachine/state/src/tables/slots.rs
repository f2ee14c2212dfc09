//! Finds the concurrency limit that keeps a session in its queue, and the sessions that fill that limit.

use std::fmt;

use rekindle_model::ids::Generation;
use rekindle_model::session::SessionHead;

use super::Apps;
use super::index::Index;

/// The slots of one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slots<'a> {
    Key { app: &'a str, workflow: &'a str, key: &'a str },
    Workflow { app: &'a str, workflow: &'a str },
    App { app: &'a str },
}

impl<'a> Slots<'a> {
    /// The narrowest limit of the session that unfinished sessions fill. Its holders are among those of any wider one.
    pub fn awaited_by(session: &'a SessionHead, apps: &'a Apps, index: &Index) -> Option<Self> {
        let (app, workflow) = (apps.spec_of(session).app.as_str(), session.workflow.as_str());
        let of_key = Slots::Key { app, workflow, key: session.flow.key() };
        if session.flow.max_concurrent_per_key().is_some_and(|limit| of_key.holders(index).count() as u64 >= limit) {
            Some(of_key)
        } else if index.admissions.is_full(apps, (app, workflow)) {
            Some(Slots::Workflow { app, workflow })
        } else {
            (index.active(app) >= apps.app(app)?.max_concurrent?).then_some(Slots::App { app })
        }
    }

    pub fn holders(self, index: &'a Index) -> Box<dyn Iterator<Item = Generation> + 'a> {
        match self {
            Slots::Key { app, workflow, key } => Box::new(index.admissions.holders((app, workflow), Some(key))),
            Slots::Workflow { app, workflow } => Box::new(index.admissions.holders((app, workflow), None)),
            Slots::App { app } => Box::new(index.admitted(app)),
        }
    }
}

impl fmt::Display for Slots<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Slots::Key { key, .. } => write!(f, "key `{key}` under `max_concurrent_per_key`"),
            Slots::Workflow { workflow, .. } => write!(f, "`max_concurrent` of workflow `{workflow}`"),
            Slots::App { app } => write!(f, "`max_concurrent` of app `{app}`"),
        }
    }
}
