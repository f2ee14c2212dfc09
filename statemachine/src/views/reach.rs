//! Finds the steps to which a session can still be rewound, or from which it can be forked.

use std::collections::BTreeSet;

use rekindle_model::journal::{Event, Journal};
use rekindle_model::recovery::trace::Trace;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

use super::rewinds::attempts;

/// A step within reach can be named in a rewind or fork, which may still be refused because of what depends on it.
#[derive(Debug, Default)]
pub struct Reach<'a> {
    steps: BTreeSet<(RoleId, &'a str)>,
    has_earlier_checkpoints: bool,
    /// The session is unfinished, and is not stopping.
    is_active: bool,
}

impl<'a> Reach<'a> {
    pub fn of_session(session: &'a Session, spec: &RevisionSpec) -> Self {
        let has_earlier = spec.kept_checkpoints > 0 && !session.past.earlier.is_empty();
        let reach = Reach::of(session.past.roles.iter().map(|role| &role.journal), has_earlier);
        Reach { is_active: session.lifecycle.stop.is_none(), ..reach }
    }

    /// Like [`Reach::of_session`], without the steps on which the checkpoint of another role depends.
    pub fn exact(session: &'a Session, spec: &RevisionSpec) -> Self {
        let journals: Vec<&Journal> = session.past.roles.iter().map(|role| &role.journal).collect();
        let floors = Trace::of(spec, session.network(spec), &journals).floors();
        let mut reach = Reach::of_session(session, spec);
        for ((role, journal), floor) in (0..).map(RoleId).zip(journals).zip(floors) {
            for outcome in journal.events[..journal.index_of(floor)].iter().filter_map(Event::outcome) {
                reach.steps.remove(&(role, outcome.attempt.step()));
            }
        }
        reach
    }

    pub fn of_saved(saved: &'a Saved) -> Self {
        Reach::of(saved.journals(), !saved.earlier.is_empty())
    }

    fn of(journals: impl Iterator<Item = &'a Journal>, has_earlier_checkpoints: bool) -> Self {
        let mut steps = BTreeSet::new();
        for (role, journal) in (0..).map(RoleId).zip(journals) {
            steps.extend(attempts(journal).map(|(attempt, ..)| (role, attempt.step())));
        }
        Reach { steps, has_earlier_checkpoints, is_active: false }
    }

    pub fn allows_rewind(&self, role: RoleId, key: &'a str) -> bool {
        self.is_active && self.steps.contains(&(role, key))
    }

    pub fn allows_fork(&self, role: RoleId, key: &'a str) -> bool {
        self.has_earlier_checkpoints || self.steps.contains(&(role, key))
    }
}
