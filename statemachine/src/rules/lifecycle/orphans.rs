//! Lists as orphaned steps the effects that a finishing session leaves behind: calls that were rolled back but not compensated, steps
//! with an unknown outcome, and unclear ones.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::effect::{Effect, Measurement};
use rekindle_model::interactions::effects::{Call, Effects, Fate};
use rekindle_model::interactions::ledger::Doubt;
use rekindle_model::interactions::resolutions::open_steps;
use rekindle_model::journal::{Attempt, Event, Journal, Verdict};
use rekindle_model::limits;
use rekindle_model::rollback::{AffectedStep, Rollbacks};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_protocol::image::RoleId;

use crate::rules::context::ApplyContext;
use crate::rules::grants;

/// Adds the leftovers that are neither claimed nor compensated to the records of a finishing session, and its steps in doubt.
pub(super) fn report(context: &mut ApplyContext<'_>, session: &Session, summary: &mut Summary, details: &mut Details) {
    if !context.level.has(Feature::Ledger) {
        summary.orphans = 0;
        return;
    }
    let leftovers = session.past.ledger().into_iter().flat_map(Rollbacks::unresolved);
    let interrupted = in_doubt(session, summary.status != Status::Completed);
    let mut added: Vec<AffectedStep> = leftovers.chain(interrupted).take(limits::DISPLACED_CALLS).collect();
    grants::list_takeovers(session, &mut added);
    // These are listed already, but could still be claimed or compensated.
    let count = added.len() + session.past.ledger().into_iter().flat_map(Rollbacks::unreceived).count();
    let unclear: Vec<AffectedStep> = session.past.ledger().into_iter().flat_map(|it| it.unclear(true)).collect();
    let earlier = details.orphaned.extract_if(.., |step| step.fate == Fate::Unclear).count();
    let count = count + unclear.len().saturating_sub(earlier);
    if count > 0 {
        let measurement = Measurement::Orphans(count as u64);
        context.effects.push(Effect::Measured { app: summary.app.clone(), measurement });
    }
    details.orphaned.extend(added.into_iter().chain(unclear));
    summary.orphans = open_steps(details.orphaned.iter().cloned(), &summary.resolutions).len() as u64;
}

fn in_doubt(session: &Session, was_stopped: bool) -> Vec<AffectedStep> {
    let mut steps = Vec::new();
    for (role, state) in (0..).map(RoleId).zip(&session.past.roles) {
        let effects = session.past.ledger().and_then(|rollbacks| rollbacks.effects_of(role));
        let doubted = effects.into_iter().flat_map(Effects::doubted);
        let doubted = doubted.filter(|(_, call)| (was_stopped || call.is_unknown()) && !call.is_reported);
        let running = was_stopped.then(|| running_calls(session, role)).into_iter().flatten();
        let mut own: BTreeMap<&str, AffectedStep> =
            doubted.chain(running).map(|(key, call)| (key.as_str(), call.as_uncompensated(role, key))).collect();
        for (key, attempt) in was_stopped.then(|| unknown_attempts(&state.journal)).into_iter().flatten() {
            let arguments = match effects.and_then(|effects| effects.call(key)) {
                Some(call) if !call.is_effect() || call.doubt == Some(Doubt::Detached) => continue,
                Some(call) => call.shown.clone(),
                None => String::new(),
            };
            let name = attempt.name.clone();
            own.insert(
                key,
                AffectedStep { role, key: key.to_owned(), name, fate: Fate::Uncompensated, arguments, count: 0 },
            );
        }
        steps.extend(own.into_values());
    }
    let listed: Vec<AffectedStep> =
        session.past.ledger().into_iter().flat_map(Rollbacks::listed_passed_doubts).collect();
    steps.retain(|step| !listed.contains(step));
    steps
}

/// The steps that record no start, and have never had an outcome.
fn running_calls(session: &Session, role: RoleId) -> impl Iterator<Item = (&String, &Call)> {
    let outcomes = session.past.roles[role.index()].journal.events.iter().filter_map(Event::outcome);
    let ended: BTreeSet<&str> = outcomes.map(|outcome| outcome.attempt.step()).collect();
    let reruns = session.past.activity.reruns.of_role(role);
    let calls = session.past.ledger().into_iter().flat_map(move |it| it.calls_of(role));
    calls.filter(move |(key, call)| call.stands_for_start() && !ended.contains(key.as_str()) && !reruns.has_step(key))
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
