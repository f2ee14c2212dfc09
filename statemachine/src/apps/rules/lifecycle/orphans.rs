//! Reports the effects that the end of a session leaves unaccounted for.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;

use crate::apps::history::summary::{Details, Summary};
use crate::apps::model::{
    AffectedStep, AppEffect, AppSession, Attempt, Event, Fate, Journal, Measurement, Status, Verdict, limits,
};
use crate::apps::rules::context::ApplyContext;
use crate::apps::rules::grants;
use crate::cluster::features::Feature;

/// Adds the leftovers that are neither claimed nor compensated to the records of a finishing session. If the session was stopped, its
/// effects with an unknown outcome are added too.
pub(super) fn report(
    context: &mut ApplyContext<'_>,
    session: &AppSession,
    summary: &mut Summary,
    details: &mut Details,
) {
    if !context.level.has(Feature::Ledger) {
        summary.orphans = 0;
        return;
    }
    let leftovers = session.rollbacks.iter().flat_map(|rollbacks| rollbacks.unresolved());
    let interrupted = (summary.status != Status::Completed).then(|| in_doubt(session)).into_iter().flatten();
    let mut added: Vec<AffectedStep> = leftovers.chain(interrupted).take(limits::DISPLACED_CALLS).collect();
    grants::list_takeovers(session, &mut added);
    if !added.is_empty() {
        let measurement = Measurement::Orphans(added.len() as u64);
        context.effects.push(AppEffect::Measured { app: summary.app.clone(), measurement });
    }
    details.orphaned.extend(added);
    summary.orphans = details.orphaned.len() as u64;
}

fn in_doubt(session: &AppSession) -> Vec<AffectedStep> {
    let mut steps = Vec::new();
    for (role, state) in (0..).map(RoleId).zip(&session.roles) {
        let effects = session.rollbacks.as_ref().and_then(|rollbacks| rollbacks.effects_of(role));
        for (key, attempt) in unknown_attempts(&state.journal) {
            let arguments = match effects.and_then(|effects| effects.calls.get(key)) {
                Some(call) if !call.is_effect() => continue,
                Some(call) => call.shown.clone(),
                None => String::new(),
            };
            let name = attempt.name.clone();
            steps.push(AffectedStep { role, key: key.to_owned(), name, fate: Fate::Uncompensated, arguments });
        }
    }
    steps
}

/// The last attempt of each step, by the step's key, if it has no outcome or an unknown one.
fn unknown_attempts(journal: &Journal) -> BTreeMap<&str, &Attempt> {
    let mut attempts = BTreeMap::new();
    for outcome in journal.events.iter().filter_map(Event::outcome) {
        match outcome.verdict {
            Verdict::Unknown => attempts.insert(outcome.attempt.step(), &outcome.attempt),
            Verdict::Ok | Verdict::Error => attempts.remove(outcome.attempt.step()),
        };
    }
    attempts.extend(journal.begun.iter().map(|attempt| (attempt.step(), attempt)));
    attempts
}
