//! Builds timeline entries from a fork's journals for the step outcomes that it has from its original, which its own timeline lacks.

use rekindle_model::journal::Journal;
use rekindle_model::limits;
use rekindle_model::rollback::Rollbacks;
use rekindle_model::session::Session;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::timeline::{Entry, Kind, cut};
use rekindle_protocol::image::RoleId;

/// The borrowed outcomes of an unfinished session since its checkpoints, oldest first.
pub fn of_session(session: &Session) -> Vec<Entry> {
    entries(session.past.roles.iter().map(|role| &role.journal), session.past.ledger())
}

/// The same for a finished session.
pub fn of_saved(saved: &Saved) -> Vec<Entry> {
    entries(saved.journals(), saved.rollbacks.as_deref())
}

fn entries<'a>(journals: impl Iterator<Item = &'a Journal>, rollbacks: Option<&Rollbacks>) -> Vec<Entry> {
    let Some(inherited) = rollbacks.map(|it| it.inherited).filter(|order| *order > 0) else { return Vec::new() };
    let mut outcomes = Vec::new();
    for (role, journal) in (0..).map(RoleId).zip(journals) {
        let first = journal.end() - journal.events.len() as u64;
        for (position, event) in (first..).zip(&journal.events) {
            if let Some(outcome) = event.outcome().filter(|outcome| outcome.order <= inherited) {
                outcomes.push((role, position, outcome));
            }
        }
    }
    outcomes.sort_by_key(|(_, _, outcome)| outcome.order);
    let omitted = outcomes.len().saturating_sub(limits::TIMELINE_ENTRIES);
    let newest = outcomes.into_iter().skip(omitted).map(|(role, position, outcome)| {
        // Results are left out: only the worker knows which parts of them the app keeps out of timelines.
        let value = cut(&outcome.error, limits::PREVIEW_BYTES);
        let kind =
            Kind::StepEnded { attempt: outcome.attempt.clone(), verdict: outcome.verdict, duration_ms: 0, value };
        Entry { time: outcome.time, role, position, kind }
    });
    newest.collect()
}
