//! Decides a recovery: computes the recovery line, the latest positions at which no role has received a message that its sender will not
//! send again, and rolls the affected roles back to it. This happens when a nondeterministic role crashes, when a replay differs from its
//! journal, when an app's settings [widen](super::widening) a recovery, and when an operator rewinds or repairs a session.
//!
//! The line is computed and applied at once, so no role consumes an orphan in the meantime, and unaffected roles never stop. Its record is
//! ordered with the events, so a later agent finds the journals either before the cut or after it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Decision, ReplayNote, Terms};
use rekindle_model::journal::{Attempt, Event};
use rekindle_model::recovery::plan::Bound;
use rekindle_model::recovery::preview::Preview;
use rekindle_model::recovery::signals::cut_with_signals;
use rekindle_model::recovery::trace::{Timeline, Trace};
use rekindle_model::report::Record;
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::rollback::{Change, Cut, Origin, Reason, Rollback};
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::{Restart, RestartKind};

use super::checkpoints::stable_line;
use super::effects::{losses, reordering};
use super::role::Setback;
use super::{Lifecycle, NEVER, Role, Slot, Stores, branches, widening};
use crate::channels::Channels;
use crate::interactions::CallLog;
use crate::journal::Env;

pub(crate) fn trace<'a>(slots: &'a [Slot], network: &'a Network, channels: &'a Channels) -> Trace<'a> {
    let timelines = slots.iter().map(|Slot { track, role, .. }| Timeline {
        base: Cow::Borrowed(track.base()),
        events: track.events(),
        is_external: role.is_none(),
    });
    let label = |from, to, index| Some(channels.get(from, to)?.message(index)?.0.label.as_str());
    Trace::new(network, timelines.collect(), label)
}

/// Performs the rollbacks that are due.
pub(crate) fn advance(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    if stores.calls.state.request.is_some() && !stores.calls.awaits_release() {
        rewind(slots, env, stores);
    }
    let mut widened = Vec::new();
    for at in 0..slots.len() {
        match slots[at].role.as_mut().and_then(|role| role.setback.take()) {
            Some(Setback::Diverged(position, cause)) => diverge(slots, env, stores, at, (position, cause)),
            Some(Setback::StaysDown) => stay_down(slots, env, stores, at),
            Some(Setback::Widens(scope, cause)) => widened.push((scope, slots[at].track.role, cause)),
            None => {}
        }
    }
    if let Some((scope, _, cause)) = widened.iter().max() {
        let failed: Vec<RoleId> = widened.iter().map(|(_, role, _)| *role).collect();
        let bounds = widening::restart(slots, env, stores, (*scope, &failed), cause);
        if !bounds.is_empty() {
            drop(roll_back(slots, env, stores, &bounds, (Origin::Failure, cause.clone()), (None, Some(failed))));
        }
    }
    let lost = if stores.checkpointer.has_stable_line { take_lost(slots, &stores.calls) } else { Vec::new() };
    if let Some(first) = lost.first() {
        let restart = slots[first.role.index()].role.as_ref().and_then(|role| role.restart.as_ref());
        let cause = restart.map_or("the session has left its agent", |restart| &restart.cause).to_owned();
        // Only a rewind or a divergence can require an unreachable line, so this cannot fail.
        drop(roll_back(slots, env, stores, &lost, (Origin::Failure, cause), (None, None)));
    }
}

/// The rollback bounds of the nondeterministic roles that have lost work since their last checkpoint.
fn take_lost(slots: &mut [Slot], calls: &CallLog) -> Vec<Bound> {
    let mut lost = Vec::new();
    for Slot { track, role, .. } in slots.iter_mut().filter(|slot| slot.track.is_nondeterministic()) {
        let is_due = |role: &&mut Role| role.has_run && matches!(role.lifecycle, Lifecycle::Absent(at) if at != NEVER);
        let Some(role) = role.as_mut().filter(is_due).filter(|_| !track.is_retired()) else { continue };
        (role.has_run, role.retracts_stream) = (false, true);
        if calls.has_unsaved_calls(track.role, track.resume_position()) || track.resume_position() < track.end() {
            lost.push(Bound { role: track.role, position: track.end(), reason: Reason::Lost });
        }
    }
    lost
}

fn rewind(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    let Some(request) = stores.calls.state.request.clone() else { return };
    let is_open =
        |role: RoleId, key: &str| slots[role.index()].role.as_ref().is_some_and(|role| role.steps.has_begun(key));
    let bounds = match env.stop {
        Some(_) => Err("the session is stopping".to_owned()),
        None => request.bounds(&trace(slots, &env.network, &stores.channels), &stores.calls.state, is_open),
    };
    let outcome = bounds.and_then(|mut bounds| {
        bounds.extend(take_lost(slots, &stores.calls));
        let terms = terms(slots, env, stores, &request, &bounds)?;
        roll_back(slots, env, stores, &bounds, request.describe(), (terms, None))
    });
    if let Err(why) = outcome {
        // The roles that `take_lost` has found still have to roll back.
        let roles = slots.iter_mut().filter_map(|slot| slot.role.as_mut());
        roles.filter(|role| role.start_time().is_some()).for_each(|role| role.has_run = true);
        // The leader answers the operator with this reason, as soon as the refusal is stored.
        let kind = if request.repair().is_some() { "repair" } else { "rewind" };
        let role = request.target.map_or(RoleId(0), |it| it.role);
        let reason = truncated(format!("the {kind} was dropped: {why}"));
        stores.reporter.log(role, "error", reason.clone(), env);
        stores.calls.change(Change::refusal(reason, env.rules), &mut stores.reporter);
        stores.reporter.flush();
        stores.calls.pause = request.is_fork.then(|| format!("the fork could not go back: {why}"));
    }
}

/// Checks the operator's repair against the journals as they are now.
fn terms(
    slots: &[Slot],
    env: &Env,
    stores: &Stores,
    request: &Rewind,
    bounds: &[Bound],
) -> Result<Option<Box<Terms>>, String> {
    let Some(options) = &request.options else { return Ok(None) };
    let trace = trace(slots, &env.network, &stores.channels);
    let rollback = plan(slots, env, &trace, bounds, request.describe())?;
    let rollback = preview(slots, stores, &trace).apply_options(request, rollback)?;
    options.check_confirmed(&rollback, &env.network)?;
    Ok(rollback.terms)
}

pub(super) fn preview<'a>(slots: &[Slot], stores: &'a Stores, trace: &'a Trace<'a>) -> Preview<'a> {
    let open = slots.iter().map(|slot| slot.role.as_ref().map_or_default(|role| role.steps.open_attempts()));
    Preview { ledger: &stores.calls.state, trace, open: open.collect(), signals: &stores.inbox.signals }
}

/// Computes the line, and changes nothing.
pub(super) fn plan(
    slots: &[Slot],
    env: &Env,
    trace: &Trace<'_>,
    bounds: &[Bound],
    (origin, cause): (Origin, String),
) -> Result<Rollback, String> {
    let checkpoints = |role: RoleId| {
        let own = &slots[role.index()].track;
        own.is_nondeterministic().then(|| own.recovery_points(own.tentative().iter().filter(|it| !it.progress.down)))
    };
    trace.plan(bounds, checkpoints, (origin, cause, env.real_time())).map_err(|why| why.to_string())
}

fn diverge(slots: &mut [Slot], env: &Env, stores: &mut Stores, at: usize, (position, cause): (u64, String)) {
    let role = slots[at].track.role;
    let bound = Bound { role, position: position.min(slots[at].track.end()), reason: Reason::Diverged };
    let reorders = stores.calls.may_reorder(role) && !Mutant::ReorderingRollsBack.is_injected();
    if reorders {
        reordering::record_timers(&slots[at], bound.position, stores);
    }
    let outcome = roll_back(slots, env, stores, &[bound], (Origin::Divergence, cause.clone()), (None, None));
    if reorders && outcome.is_ok() {
        stores.calls.decide(Decision::Replay { role, note: ReplayNote::Reordered }, env, &mut stores.reporter);
        stores.reporter.mark_cut();
        stores.reporter.flush();
    }
    if let Err(why) = outcome
        && let Some(own) = &mut slots[at].role
    {
        own.failures.is_violation = true;
        stores.reporter.push(Record::Failed { role, failures: own.failures, retried: Vec::new() });
        stores.calls.pause = Some(format!("{cause}; no rollback is possible: {why}"));
    }
}

/// Stops a role permanently. A role that is down cannot be rolled back later, so it first rolls back to the stable line.
fn stay_down(slots: &mut [Slot], env: &Env, stores: &mut Stores, at: usize) {
    stable_line::commit(slots, env, stores, true);
    let (role, position) = (slots[at].track.role, stable_line::line(slots, env, &stores.channels)[at]);
    let cause = format!("role `{}` stays down", env.network.role_name(role));
    let bound = Bound { role, position, reason: Reason::StaysDown };
    let cuts = roll_back(slots, env, stores, &[bound], (Origin::Failure, cause), (None, None)).unwrap_or_default();
    let slot = &mut slots[at];
    if let Some(cut) = cuts.into_iter().find(|cut| cut.role == role) {
        (slot.track.progress.position, slot.track.progress.sent) = (cut.to, cut.sent);
    }
    slot.role.iter_mut().for_each(|role| role.restart_at(NEVER));
    branches::stop_permanently(slot, env, stores);
}

/// The roles that have `failed` are those of the bounds, unless they are given.
fn roll_back(
    slots: &mut [Slot],
    env: &Env,
    stores: &mut Stores,
    bounds: &[Bound],
    (origin, cause): (Origin, String),
    (terms, failed): (Option<Box<Terms>>, Option<Vec<RoleId>>),
) -> Result<Vec<Cut>, String> {
    let trace = trace(slots, &env.network, &stores.channels);
    let mut rollback = Rollback { terms, ..plan(slots, env, &trace, bounds, (origin, cause))? };
    if origin == Origin::Failure {
        rollback.failed = failed.unwrap_or_else(|| bounds.iter().map(|bound| bound.role).collect());
    }
    let is_cut_at = |bound: &Bound| rollback.cuts.iter().any(|cut| cut.role == bound.role && cut.to <= bound.position);
    debug_assert!(
        bounds.iter().all(|bound| bound.position >= slots[bound.role.index()].track.end() || is_cut_at(bound)),
        "the line respects every bound"
    );
    let links = trace.links(&rollback.cuts, true);
    let execution = format!("{}.{}", env.generation, stores.calls.state.count + 1);
    let ended = losses::ended_roles(slots, &rollback.cuts, &stores.calls);
    stores.calls.due_turns.clear();
    if origin.is_requested() {
        stores.inbox.dialogues = <_>::default();
    }
    let (mut removed, mut unstarted) = (BTreeMap::new(), Vec::new());
    for cut in &rollback.cuts {
        let journal = &slots[cut.role.index()].track;
        debug_assert!(!removed.contains_key(&cut.role), "a rollback cuts each role once");
        debug_assert!(cut.to <= cut.from && cut.from <= journal.end(), "a cut goes back from a recorded position");
        for change in stores.calls.state.release_callbacks(cut, journal.base().position, journal.events()) {
            stores.calls.change(change, &mut stores.reporter);
        }
        if let Slot { track, role: Some(role), .. } = &slots[cut.role.index()] {
            stores.calls.suspect_running((track, &role.steps.reruns), cut.to, env, &mut stores.reporter);
        }
        let (events, open) = cut_role(&mut slots[cut.role.index()], env, stores, cut, &rollback);
        let never_ran = open.iter().filter(|(attempt, may_have_run)| attempt.number == 1 && !may_have_run);
        // A call that retries a failure from before an earlier rollback is the only record of their idempotency key.
        let is_retry = |call: &Call| call.is_idempotent() && call.execution != stores.calls.execution(cut.role);
        let has_history = |call: &Call| call.failed_attempt().is_some() || is_retry(call);
        let never_ran =
            never_ran.filter(|(attempt, _)| !stores.calls.call(cut.role, attempt.step()).is_some_and(has_history));
        let id = |key: &str| stores.calls.call(cut.role, key).map_or_else(|| key.to_owned(), |call| call.id(key));
        unstarted.extend(never_ran.map(|(attempt, _)| Change::Forget { role: cut.role, key: id(attempt.step()) }));
        removed.insert(cut.role, (events, open.into_iter().map(|(attempt, _)| attempt).collect()));
    }
    let mut applied = rollback.clone();
    let withdrawn = cut_with_signals(
        stores.calls.rewrite(),
        (&mut applied, &execution),
        (slots.len(), &links),
        &mut stores.inbox,
        |inbox| &mut inbox.signals,
        |_, cut| removed.remove(&cut.role).unwrap_or_default(),
    );
    debug_assert!(removed.is_empty(), "the ledger has seen every removed event");
    stores.reporter.push_now(Record::Rollback(Box::new(Change::Cut { rollback, execution })));
    stores.reporter.mark_cut();
    // These lines follow the cut, so that they are dropped if the state machine refuses it.
    for cut in applied.cuts.iter().filter(|cut| !cut.is_external) {
        let why = cut.reason.describe(|id| env.network.role_name(id).to_owned());
        stores.reporter.log(
            cut.role,
            "info",
            format!("goes back from event {} to event {}: {why}", cut.from, cut.to),
            env,
        );
    }
    losses::note_callbacks(&withdrawn, false, env, stores);
    if env.stop.is_some() {
        stores.calls.ended_roles.extend(&ended);
        stores.calls.decide(Decision::StopRoles(ended), env, &mut stores.reporter);
    }
    for change in unstarted {
        stores.calls.change(change, &mut stores.reporter);
    }
    Ok(applied.cuts)
}

/// Returns the removed events, and the attempts without an outcome, each with whether it may have run.
fn cut_role(
    slot: &mut Slot,
    env: &Env,
    stores: &mut Stores,
    cut: &Cut,
    rollback: &Rollback,
) -> (Vec<Event>, Vec<(Attempt, bool)>) {
    let Slot { track, candidate, role, deadline, .. } = slot;
    *candidate = None;
    if track.returned().is_some_and(|it| cut.undoes_return_at(it.progress.position)) {
        track.set_returned(None);
    }
    let removed = track.cut(cut.to);
    // The state machine drops the timer of a deadline that has fired.
    if removed.iter().any(|event| matches!(event, Event::Taken(_))) {
        *deadline = None;
    }
    if !Mutant::OrphanSurvives.is_injected() {
        stores.channels.take_back(cut.role, &cut.sent);
    }
    stores.checkpointer.schedule.cut(cut);
    stores.calls.requested.retain(|(its, _)| *its != cut.role);
    if rollback.origin.is_manual() {
        for outcome in removed.iter().filter_map(Event::outcome) {
            stores.reporter.stream(cut.role, &outcome.attempt.key, 0, None, env);
        }
    }
    let Some(role) = role else { return (removed, Vec::new()) };
    let network = &env.network;
    let why = cut.reason.describe(|id| network.role_name(id).to_owned());
    role.restart.get_or_insert_with(|| Restart::new(RestartKind::Rollback, &why));
    let open = role.roll_back(track.is_retired(), env.now);
    (removed, open)
}
