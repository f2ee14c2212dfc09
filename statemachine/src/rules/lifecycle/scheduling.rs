//! Moves a session through its phases: admits it from its queue, fires its timers, assigns it to an agent, begins its cancellation, and
//! moves it into the history when it finishes.

use std::cmp::Reverse;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::leases::Host;
use rekindle_model::effect::{self, Effect};
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::journal::{ChildOutcome, Recovery, Verdict};
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::lifecycle::{Pause, Phase, Status, Stop};
use rekindle_model::session::past::PastChange;
use rekindle_model::session::provenance::Starter;
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::session::{SessionHead, has_never_run};
use rekindle_model::values::payload::Payload;
use rekindle_state::tables::buckets::Reservations;

use super::{orphans, revisions, schedule_states};
use crate::rules::context::ApplyContext;
use crate::rules::placement::{assign, direct_delegates, follow_leases};
use crate::rules::{children, flow, observations};

pub(crate) fn wake(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    host: Option<&Host>,
) -> Result<Reply, Refusal> {
    advance(context, generation, host, false)
}

/// Records that no code of the session runs for this agent any more. Only this takes an attached session from a lost agent, because its
/// workers outlive that agent's lease.
pub(crate) fn vacate(context: &mut ApplyContext<'_>, generation: Generation, host: &Host) -> Result<Reply, Refusal> {
    let session = context.state.session(generation).filter(|session| session.host() == Some(host));
    if session.is_some_and(|it| context.state.spec_of(it).is_attached()) && !context.leases.holds_lease(host) {
        return advance(context, generation, None, true);
    }
    flow::remnants::clear(context, generation, host)
}

/// Ends a session if it has not begun to run within its schedule's `max_late`, and returns whether it has.
fn skip_if_late(context: &mut ApplyContext<'_>, generation: Generation) -> bool {
    let is_late = |time: EntryTime| time <= context.now;
    let Some(session) = context.state.session(generation).filter(|it| it.begin_by().is_some_and(is_late)) else {
        return false;
    };
    let app = context.state.spec_of(session).app.clone();
    if let Some(Starter::Schedule(name)) = session.provenance.as_ref().map(|it| it.starter.clone())
        && let Ok(table) = schedule_states::table(context.state, &app)
    {
        table.change(&name, |row| row.skipped.late += 1);
    }
    let reason = "skipped: it had not begun to run within its schedule's `max_late`".to_owned();
    finish(context, generation, Status::TimedOut, reason, None);
    true
}

fn advance(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    host: Option<&Host>,
    is_vacated: bool,
) -> Result<Reply, Refusal> {
    let now = context.now;
    if skip_if_late(context, generation) {
        return Ok(Reply::Done);
    }
    children::start_next(context, generation)?;
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let timed_out =
        session.lifecycle.stop.is_none() && session.lifecycle.deadline.is_some_and(|deadline| deadline <= now);
    if timed_out && has_never_run(session) {
        finish(context, generation, Status::TimedOut, "the session timed out before it ran".to_owned(), None);
        return Ok(Reply::Done);
    }
    let app = &context.state.spec_of(session).app;
    let may_run = !session.lifecycle.admitted
        && context.index.admissions.may_admit(context.state, session, app, context.index.active(app));
    let lost = session.host().filter(|host| !context.leases.holds_lease(host)).map(|host| host.agent.clone());
    let lost = lost.filter(|_| is_vacated || !context.state.spec_of(session).is_attached());
    let host = host.filter(|host| {
        context.leases.accepts(host, &session.id) && context.index.load(host) < limits::SESSIONS_PER_AGENT
    });
    let (leases, level) = (context.leases, context.level);
    let outage = context.state.clock.outage();
    let is_admitted = context.change_head(generation, |session, spec, effects| {
        if let Some(agent) = lost {
            session.flow.revoke_permits(&session.placement.grants);
            let recovery = Recovery {
                time: now,
                cause: format!("agent `{agent}` was lost"),
                role: None,
                stays_down: false,
                death: None,
            };
            if let Some(past) = session.past.loaded_mut() {
                past.activity.note_recovery(recovery);
            }
            session.placement.epoch_after_loss.0 = session.placement.epoch.0 + 1;
            // The next agent records the running attempts before the pause takes effect.
            let pauses = session.lifecycle.is_halted() && !session.placement.has_held_grants();
            session.lifecycle.phase = if pauses { Phase::Paused } else { Phase::Ready };
        }
        follow_leases(session, spec, leases, effects);
        if timed_out {
            stop(session, Status::TimedOut, "the session timed out".to_owned(), level, effects);
        }
        if let Some(outage) = outage {
            session.timers.skip_outage(outage);
        }
        if session.timers.fire(now) {
            session.notify(effects);
        }
        // The state does not know of workers, so the leader decides when one has come.
        if session.lifecycle.phase == Phase::Waiting && session.placement.awaited.is_some() {
            session.lifecycle.phase = Phase::Ready;
        }
        if session.lifecycle.phase == Phase::Delayed && session.lifecycle.not_before <= now {
            // An outage counts neither as time in the queue nor on the roles' logical clocks.
            if let Some((start, end)) = outage
                && session.placement.epoch.0 == 0
                && (start..end).contains(&session.lifecycle.not_before)
            {
                session.lifecycle.not_before = end;
            }
            session.lifecycle.phase = Phase::Queued;
        }
        if session.lifecycle.phase == Phase::Queued && may_run {
            (session.lifecycle.phase, session.lifecycle.admitted) = (Phase::Ready, true);
        }
        let can_run = session.placement.layout.is_none() && session.past.loaded().is_some();
        if let Some(host) = host.filter(|_| session.lifecycle.phase == Phase::Ready && can_run) {
            if session.placement.epoch.0 == 0 && level.has(Feature::ClockFromFirstRun) {
                session.lifecycle.not_before = session.lifecycle.not_before.max(now);
            }
            assign(session, host, level);
            effects.push(Effect::Direct { host: host.clone(), session: generation });
        }
        may_run && session.lifecycle.admitted
    })?;
    if is_admitted {
        flow::pass_turn(context, generation)?;
    }
    flow::permits::grant(context, generation)?;
    flow::deadlocks::detect(context, generation);
    children::follow_stop(context, generation);
    Ok(Reply::Done)
}

/// Begins a graceful stop, if the session is unfinished.
pub(crate) fn cancel(context: &mut ApplyContext<'_>, generation: Generation, reason: String) {
    let level = context.level;
    if context.state.session(generation).is_some_and(has_never_run) {
        finish(context, generation, Status::Cancelled, reason, None);
    } else if context
        .change_head(generation, |session, _, effects| stop(session, Status::Cancelled, reason, level, effects))
        .is_ok()
    {
        children::follow_stop(context, generation);
    }
}

/// Moves a session into the history.
pub(crate) fn finish(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    status: Status,
    reason: String,
    result: Option<Payload>,
) {
    finish_as(context, (generation, None), (status, reason), result, |_| {});
}

/// With `new_id`, the session's own id becomes free. `then` runs while its revision still exists.
pub(super) fn finish_as(
    context: &mut ApplyContext<'_>,
    (generation, new_id): (Generation, Option<SessionId>),
    (status, reason): (Status, String),
    result: Option<Payload>,
    then: impl FnOnce(&mut ApplyContext<'_>),
) {
    debug_assert!(!context.state.offloaded.contains_key(&Reverse(generation)), "session {generation} is offloaded");
    let Some(mut session) = context.state.sessions.remove(&Reverse(generation)) else { return };
    let session = session.to_mut();
    let Some(revision) = context.state.revision(session.revision).and_then(|it| it.seen_by(session)) else { return };
    context.state.ids.remove(&session.id);
    context.index.remove(session, &revision.spec.app);
    let reservations = Reservations::of(session, &revision.spec.app);
    reservations.spend(context.state, &mut context.index.buckets, context.now, context.level);
    let ended = effect::Kind::Ended { status, reason: reason.clone() };
    context.effects.push(observations::event(session, &revision.spec, context.now, ended));
    let finished = Some(context.now);
    let mut summary = Summary { status, reason, finished, agent: None, ..Summary::of(session, &revision) };
    let mut details = Details { result, ..Details::of(session, &revision) };
    details.timeline = std::mem::take(&mut session.past.activity.timeline);
    details.roles.iter_mut().for_each(|role| (role.question, role.agents) = (None, Vec::new()));
    details.steps.iter_mut().for_each(|step| step.verdict = step.verdict.or(Some(Verdict::Unknown)));
    details.close_inbox(session, context.now);
    if context.level.has(Feature::Successors) {
        details.unread = session.signals.buffered.iter().map(|signal| signal.number).collect();
    }
    if !context.level.has(Feature::Releases) {
        summary.versions.clear();
    }
    summary.id = new_id.unwrap_or(summary.id);
    let failure =
        session.past.ledger().filter(|_| status == Status::Failed).and_then(|it| it.failure.as_deref().cloned());
    orphans::report(context, session, &mut summary, &mut details);
    let expires = EntryTime(context.now.0.saturating_add(revision.spec.keep_ms));
    let journal_bytes: usize = session.past.roles.iter().map(|role| role.journal.bytes()).sum();
    let can_fork =
        context.level.has(Feature::Extensions) && journal_bytes + session.past.input.size() <= limits::SAVED_BYTES;
    let keeps_blobs = context.level.has(Feature::SafeForks);
    let copy = if keeps_blobs { Saved::for_forks } else { Saved::copy };
    let mut journals = can_fork.then(|| Saved::take(session, |session| copy(session, &revision.spec)));
    if keeps_blobs {
        let values = journals.iter_mut().flat_map(Saved::values_mut).map(|value| &*value);
        context.state.history.borrow_blobs((generation, summary.id != session.id), values.chain([&session.past.input]));
    }
    context.state.history.add((&summary, &details, journals.as_ref()), session.spilled_bytes, expires, context.effects);
    context.effects.extend(session.host().map(|host| Effect::Direct { host: host.clone(), session: generation }));
    direct_delegates(session, context.effects);
    context.effects.push(Effect::Changed(generation));
    then(context);
    session.revisions().into_iter().flatten().for_each(|id| revisions::collect(context, id));
    let (id, reason, result) = (summary.id, summary.reason, details.result.or(failure).unwrap_or_default());
    children::finished(context, session, ChildOutcome { id, status, reason, result });
}

/// Begins a graceful stop. It overrides a pause, because cleanup has to run.
fn stop(session: &mut SessionHead, status: Status, reason: String, level: Level, effects: &mut Vec<Effect>) {
    if status == Status::Cancelled && session.lifecycle.stop.is_none() {
        // The signals so far are cancelled with the session.
        session.signals.successor = None;
    }
    let stop = session.lifecycle.stop.get_or_insert(Box::new(Stop::new(status, reason)));
    stop.cuts_replay |= session.past.has_violation();
    lift_pause(session);
    if session.lifecycle.phase == Phase::Paused {
        // A restored session has steps to compensate before it was ever admitted.
        session.lifecycle.phase =
            if session.lifecycle.admitted || !level.has(Feature::Extensions) { Phase::Ready } else { Phase::Delayed };
    }
    session.notify(effects);
}

/// Ends a pause, after which the roles' failures are counted from zero.
pub(crate) fn lift_pause(session: &mut SessionHead) -> Option<Box<Pause>> {
    let pause = session.lifecycle.pause.take()?;
    session.change_past(PastChange::PauseLifted);
    Some(pause)
}
