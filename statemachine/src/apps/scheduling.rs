//! The life cycle of a session: its start, its assignment to agents, and its move into the history.
//!
//! Each assignment has a new epoch. Only reports of the current epoch are applied, once each and in sequence. An assignment ends when the
//! agent releases the session (eviction, pause or drain) or loses its lease. The next agent receives the journals with its assignment. The
//! leader derives timers, queues and schedules from the replicated state, so a new leader needs no handover.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::mutants::Mutant;

use super::command::{AppEffect, AppReply, Host, Refusal, Start, Tick};
use super::flow::buckets::Reservations;
use super::history::{Kind, app_hash};
use super::journal::{ChildOutcome, Recovery, Verdict};
use super::payload::Payload;
use super::revision::{self, LastTick, RevisionSpec, Schedule};
use super::saved::Saved;
use super::session::{AppSession, Phase};
use super::summary::{Details, Status, Summary};
use super::workflows::qualified;
use super::{ApplyContext, children, events, flow, inbox, limits, roles};
use crate::features::Feature;
use crate::ids::{EntryTime, Generation, SessionId};
use crate::printable::excerpt;
use crate::shared::Shared;

/// The label of a session that a schedule started.
const SCHEDULE_LABEL: &str = "schedule";

pub(super) fn start(context: &mut ApplyContext<'_>, start: &Start) -> Result<AppReply, Refusal> {
    start_from(context, start, None)
}

pub(super) fn start_from(
    context: &mut ApplyContext<'_>,
    start: &Start,
    saved: Option<&Saved>,
) -> Result<AppReply, Refusal> {
    check(start)?;
    flow::check(start)?;
    if let Some(reply) = flow::debounce(context, start) {
        return Ok(reply);
    }
    let resolved = context.state.resolve(&start.app);
    let name = resolved.as_ref().map_or_else(|_| start.app.clone(), |(_, spec)| spec.name());
    let is_reused = start.reuses_finished && context.state.history.in_state(&start.id).is_some();
    match owner(context, &start.id, &name) {
        Some(false) => {
            let unknown = resolved.err().filter(|refusal| matches!(refusal, Refusal::UnknownWorkflow(_)));
            return Err(unknown.unwrap_or_else(|| Refusal::IdInUse(start.id.clone())));
        }
        Some(true) if !is_reused => return signal(context, start).and(Ok(AppReply::Started { created: false })),
        Some(true) | None => {}
    }
    let (id, spec) = resolved?;
    // The leader compiled the sizes for the revision that was the latest then.
    let (id, spec) = match &start.network {
        Some((compiled_for, network)) => {
            let retry = || Refusal::QueueFull(format!("app `{}` was deployed during the start", start.app));
            let revision = context.state.revision(*compiled_for).ok_or_else(retry)?;
            let spec = revision.spec.workflow(&spec.workflow).ok_or_else(retry)?;
            roles::check(&spec.roles, network)?;
            (*compiled_for, spec)
        }
        None => match spec.needs_sizes.first() {
            Some(family) => return Err(spec.missing_size(family)),
            None => (id, spec),
        },
    };
    // Concurrent starts would all count on the same free resources, so the scheduler places such a session.
    let host = start.host.as_ref().filter(|_| !spec.constrains_placement());
    let generation = Generation(context.entry);
    let mut session = AppSession::new(start, generation, (id, spec), context.now);
    session.stable_keys = context.level.has(Feature::Extensions) && saved.is_none_or(|saved| saved.stable_keys);
    check_capacity(context, &session, spec)?;
    session.apps.clone_from(&start.apps);
    if let Some(saved) = saved {
        saved.copy_into(&mut session, context.now);
    }
    if let Some(delivery) = &start.signal {
        delivery.check_for(&session, spec)?;
    }
    context.index.add(&session, &spec.app);
    context.effects.push(events::event(&session, spec, context.now, events::Kind::Started));
    if is_reused {
        context.state.history.delete(&start.id, context.effects);
    }
    context.state.ids.insert(start.id.clone(), generation);
    context.state.sessions.insert(Reverse(generation), Shared::new(session));
    signal(context, start)?;
    wake(context, generation, host)?;
    Ok(AppReply::Started { created: true })
}

/// Sends the start's signal, if it has one.
fn signal(context: &mut ApplyContext<'_>, start: &Start) -> Result<(), Refusal> {
    start.signal.iter().try_for_each(|delivery| inbox::send(context, &start.id, delivery).map(drop))
}

/// Whether the session with this id belongs to the app or workflow `name`. `None` if the id is free.
fn owner(context: &ApplyContext<'_>, id: &SessionId, name: &str) -> Option<bool> {
    if let Some(session) = context.state.find(id) {
        return Some(context.state.spec_of(session).name() == name);
    }
    let finished = context.state.history.in_state(id).filter(|_| !Mutant::IdRunsTwice.is_injected());
    match finished.map(|finished| finished.kind) {
        Some(Kind::App { app, .. } | Kind::Archived { app, .. }) => Some(app == app_hash(name)),
        Some(Kind::Deployment { .. }) => Some(false),
        None => context.cluster.has_session(id).then_some(false),
    }
}

fn check(start: &Start) -> Result<(), Refusal> {
    let id = &start.id.0;
    if !(1..=limits::ID_BYTES).contains(&id.len()) || id.chars().any(char::is_control) {
        let (id, limit) = (excerpt(id, limits::NAME_BYTES), limits::ID_BYTES);
        return Err(Refusal::Invalid(format!(
            "`{id}` cannot be a session id: use 1 to {limit} bytes without control characters"
        )));
    }
    if id == "." || id == ".." {
        return Err(Refusal::Invalid(format!("`{id}` cannot be a session id, because no URL can name it")));
    }
    let is_too_long = |(key, value): (&String, &String)| key.len().max(value.len()) > limits::LABEL_BYTES;
    if start.labels.len() > limits::LABELS || start.labels.iter().any(is_too_long) {
        let (count, bytes) = (limits::LABELS, limits::LABEL_BYTES);
        return Err(Refusal::Limit(format!(
            "a session has at most {count} labels, with keys and values of at most {bytes} bytes"
        )));
    }
    start.input.check_inline("the input")
}

fn check_capacity(context: &ApplyContext<'_>, session: &AppSession, spec: &RevisionSpec) -> Result<(), Refusal> {
    let (app, limit) = (&spec.app, spec.max_queued);
    let queued = context.index.queue(app).map_or(0, BTreeSet::len) as u64;
    if queued >= limit && !flow::may_admit(context, session, app) {
        return Err(Refusal::QueueFull(format!("the queue of app `{app}` is full (`max_queued` is {limit})")));
    }
    if context.state.sessions.len() >= limits::SESSIONS || context.index.bytes() >= limits::LIVE_BYTES {
        let (count, bytes) = (limits::SESSIONS, limits::LIVE_BYTES);
        return Err(Refusal::QueueFull(format!(
            "the cluster has reached its limit for unfinished sessions ({count} sessions or {bytes} bytes)"
        )));
    }
    Ok(())
}

pub(super) fn tick(context: &mut ApplyContext<'_>, tick: &Tick) -> Result<AppReply, Refusal> {
    let (_, revision) = context.state.latest(&tick.app).ok_or(Refusal::Stale)?;
    let schedule = revision.spec.schedules.iter().find(|schedule| schedule.name == tick.schedule);
    let last = context.state.app(&tick.app).and_then(|app| app.ticks.get(&tick.schedule));
    let (Some(schedule), Some(&last)) = (schedule, last.filter(|last| last.at < tick.at)) else {
        return Err(Refusal::Stale);
    };
    let overlaps = last.session.is_some_and(|previous| context.state.session(previous).is_some());
    let outcome = if overlaps && !schedule.overlap {
        Ok(AppReply::Started { created: false })
    } else {
        let request = scheduled_start(&revision.spec, schedule, &tick.id, tick.seed);
        start(context, &request)
    };
    // A rejected tick is consumed too; otherwise the leader would propose it forever.
    let created = outcome == Ok(AppReply::Started { created: true });
    let session = if created { Some(Generation(context.entry)) } else { last.session };
    if let Some(app) = context.state.apps.get_mut(&tick.app) {
        app.ticks.insert(tick.schedule.clone(), LastTick { at: tick.at, session });
    }
    outcome
}

pub(super) fn scheduled_start(spec: &RevisionSpec, schedule: &Schedule, id: &SessionId, seed: [u8; 16]) -> Start {
    Start {
        app: qualified(&spec.app, spec.scheduled.get(&schedule.name).map_or("", String::as_str)),
        id: id.clone(),
        input: schedule.input.clone(),
        labels: BTreeMap::from([(SCHEDULE_LABEL.to_owned(), schedule.name.clone())]),
        seed,
        ..Start::default()
    }
}

pub(super) fn wake(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    host: Option<&Host>,
) -> Result<AppReply, Refusal> {
    let now = context.now;
    children::start_next(context, generation)?;
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let timed_out = session.stop.is_none() && session.deadline.is_some_and(|deadline| deadline <= now);
    if timed_out && session.epoch.0 == 0 {
        finish(context, generation, Status::TimedOut, "the session timed out before it ran".to_owned(), None);
        return Ok(AppReply::Done);
    }
    let app = &context.state.spec_of(session).app;
    let may_run = !session.admitted && flow::may_admit(context, session, app);
    let lost = session.host().filter(|host| !context.cluster.holds_lease(host)).map(|host| host.agent.clone());
    let host = host.filter(|host| {
        context.cluster.accepts(host, &session.id) && context.index.load(host) < limits::SESSIONS_PER_AGENT
    });
    let (cluster, level) = (context.cluster, context.level);
    let is_admitted = context.change(generation, |session, spec, effects| {
        if let Some(agent) = lost {
            session.revoke_permits();
            session.note_recovery(Recovery {
                time: now,
                cause: format!("agent `{agent}` was lost"),
                role: None,
                stays_down: false,
            });
            session.epoch_after_loss.0 = session.epoch.0 + 1;
            session.phase = if session.pause.is_some() { Phase::Paused } else { Phase::Ready };
        }
        session.follow_leases(spec, cluster, effects);
        if timed_out {
            session.stop(Status::TimedOut, "the session timed out".to_owned(), level, effects);
        }
        fire_timers(session, now, effects);
        if session.phase == Phase::Delayed && session.not_before <= now {
            session.phase = Phase::Queued;
        }
        if session.phase == Phase::Queued && may_run {
            (session.phase, session.admitted) = (Phase::Ready, true);
        }
        if let Some(host) = host.filter(|_| session.phase == Phase::Ready && session.layout.is_none()) {
            session.assign(host, level);
            effects.push(AppEffect::Direct { host: host.clone(), session: generation });
        }
        may_run && session.admitted
    })?;
    if is_admitted {
        flow::pass_turn(context, generation)?;
    }
    flow::buckets::grant(context, generation)?;
    children::follow_stop(context, generation);
    Ok(AppReply::Done)
}

/// Begins a graceful stop, if the session is unfinished.
pub(super) fn cancel(context: &mut ApplyContext<'_>, generation: Generation, reason: String) {
    let level = context.level;
    if context.state.session(generation).is_some_and(|session| session.epoch.0 == 0) {
        finish(context, generation, Status::Cancelled, reason, None);
    } else if context
        .change(generation, |session, _, effects| session.stop(Status::Cancelled, reason, level, effects))
        .is_ok()
    {
        children::follow_stop(context, generation);
    }
}

fn fire_timers(session: &mut AppSession, now: EntryTime, effects: &mut Vec<AppEffect>) {
    let mut any = false;
    for timer in session.timers.iter_mut().filter(|timer| !timer.fired && timer.due <= now) {
        (timer.fired, any) = (true, true);
    }
    if any {
        session.notify(effects);
    }
}

/// Moves a session into the history.
pub(super) fn finish(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    status: Status,
    reason: String,
    result: Option<Payload>,
) {
    let Some(session) = context.state.sessions.remove(&Reverse(generation)) else { return };
    let Some(revision) = context.state.revision(session.revision).and_then(|it| it.seen_by(&session)) else { return };
    context.state.ids.remove(&session.id);
    context.index.remove(&session, &revision.spec.app);
    Reservations::of(&session, &revision.spec.app).spend(context);
    let ended = events::Kind::Ended { status, reason: reason.clone() };
    context.effects.push(events::event(&session, &revision.spec, context.now, ended));
    let finished = Some(context.now);
    let summary = Summary { status, reason, finished, agent: None, ..Summary::of(&session, &revision) };
    let mut details = Details { result, ..Details::of(&session, &revision) };
    details.timeline = session.timeline.clone();
    details.roles.iter_mut().for_each(|role| (role.question, role.agents) = (None, Vec::new()));
    details.steps.iter_mut().for_each(|step| step.verdict = step.verdict.or(Some(Verdict::Unknown)));
    details.close_inbox(&session, context.now);
    let expires = EntryTime(context.now.0.saturating_add(revision.spec.keep_ms));
    let journal_bytes: usize = session.roles.iter().map(|role| role.journal.bytes()).sum();
    let can_fork =
        context.level.has(Feature::Extensions) && journal_bytes + session.input.size() <= limits::SAVED_BYTES;
    let journals = can_fork.then(|| Saved::copy(&session, &revision.spec));
    context.state.history.add((&summary, &details, journals.as_ref()), session.spilled_bytes, expires, context.effects);
    context.effects.extend(session.host().map(|host| AppEffect::Direct { host: host.clone(), session: generation }));
    session.direct_delegates(context.effects);
    context.effects.push(AppEffect::Changed(generation));
    session.revisions().into_iter().flatten().for_each(|id| revision::collect(context, id));
    let (id, reason, result) = (summary.id, summary.reason, details.result.unwrap_or_default());
    children::finished(context, &session, ChildOutcome { id, status, reason, result });
}
