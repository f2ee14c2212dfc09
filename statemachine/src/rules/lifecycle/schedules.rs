//! Starts the sessions of schedules, and lets clients pause, resume and trigger a schedule.

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::{ScheduleAction, ScheduleControl, Start, Tick};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::schedules::PAUSED;
use rekindle_model::revision::workflows::qualified;
use rekindle_model::session::provenance::{Provenance, SCHEDULE_LABEL, Starter};
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;
use rekindle_state::tables::schedules::ScheduleRef;

use super::{client_schedules, schedule_states, starting};
use crate::rules::context::ApplyContext;

pub(crate) fn control(context: &mut ApplyContext<'_>, control: &ScheduleControl) -> Result<Reply, Refusal> {
    let ScheduleControl { app, schedule, action } = control;
    match action {
        ScheduleAction::Pause => set_paused(context, control, true),
        ScheduleAction::Resume => set_paused(context, control, false),
        ScheduleAction::Set(client) => client_schedules::set(context, app, client),
        ScheduleAction::Delete => client_schedules::delete(context, app, schedule),
        ScheduleAction::ResumeRestored => client_schedules::resume_restored(context, app),
        ScheduleAction::Start { id, seed, apps, at } => {
            let found = context.state.find_schedule(app, schedule)?;
            let name = found.schedule.name.clone();
            let scheduled_at = context.level.has(Feature::ClientSchedules).then(|| at.unwrap_or(context.now));
            let mut start = Start { id: id.clone(), seed: *seed, scheduled_at, ..start_of(context.state, found)? };
            // Both prefixes cover the workflow, so the longer one is the narrower.
            if apps.len() > start.apps.len() {
                start.apps.clone_from(apps);
            }
            let reply = starting::start_as(context, &start, Provenance::by(Starter::Schedule(name.clone())))?;
            // The next tick does not overlap with this session, unless the schedule allows that.
            if reply == (Reply::Started { created: true }) {
                let session = Generation(context.entry);
                schedule_states::table(context.state, app)?.change(&name, |row| row.session = Some(session));
            }
            Ok(reply)
        }
    }
}

fn set_paused(context: &mut ApplyContext<'_>, control: &ScheduleControl, is_paused: bool) -> Result<Reply, Refusal> {
    let name = context.state.find_schedule(&control.app, &control.schedule)?.schedule.name.clone();
    let now = context.now;
    schedule_states::table(context.state, &control.app)?.change(&name, |row| {
        row.is_paused_by_restore = false;
        if is_paused != row.is_paused() {
            row.at = if is_paused { PAUSED } else { now };
        }
    });
    Ok(Reply::Done)
}

pub(crate) fn tick(context: &mut ApplyContext<'_>, tick: &Tick) -> Result<Reply, Refusal> {
    let found = context.state.schedule(&tick.app, &tick.schedule).filter(|it| it.row.at < tick.at);
    let found = found.ok_or(Refusal::Stale)?;
    let has_counts = context.level.has(Feature::ClientSchedules);
    let scheduled_at = has_counts.then_some(tick.at);
    let start = Start { id: tick.id.clone(), seed: tick.seed, scheduled_at, ..start_of(context.state, found)? };
    let begin_by = found.schedule.max_late_ms.map(|ms| EntryTime(tick.at.0.saturating_add(ms)));
    let is_late = begin_by.is_some_and(|time| time <= context.now);
    let is_unfinished = found.row.session.is_some_and(|previous| context.state.session(previous).is_some());
    let allows_overlap = found.schedule.overlap;
    let overlaps = is_unfinished && !allows_overlap && !is_late;
    let outcome = if is_late || overlaps {
        Ok(Reply::Started { created: false })
    } else {
        let provenance = Provenance { begin_by, ..Provenance::by(Starter::Schedule(tick.schedule.clone())) };
        starting::start_as(context, &start, provenance)
    };
    // The leader proposes the tick again once there is `capacity`. Any other rejected tick is consumed, because it would never fire.
    if has_counts && matches!(outcome, Err(Refusal::QueueFull(_))) {
        return outcome;
    }
    let created = (outcome == Ok(Reply::Started { created: true })).then_some(Generation(context.entry));
    // The other ticks that are due overlap with the new session, even if it ends before the leader has proposed them.
    let skips_due_ticks = has_counts && created.is_some() && !allows_overlap;
    let passed = if skips_due_ticks { tick.at.max(context.now) } else { tick.at };
    schedule_states::table(context.state, &tick.app)?.change(&tick.schedule, |row| {
        row.at = passed;
        row.session = created.or(row.session);
        row.skipped.late += u64::from(is_late);
        row.skipped.overlap += u64::from(overlaps && has_counts);
    });
    outcome
}

/// How many sessions of the schedule's workflow can start now: at least one.
///
/// # Errors
/// The reason why its tick has to wait: a full queue, or a release that has removed the workflow.
pub fn capacity(apps: &Apps, index: &Index, found: ScheduleRef<'_>) -> Result<usize, Refusal> {
    starting::capacity(apps, index, &start_of(apps, found)?)
}

/// The start of a schedule's session, without its id, seed and time.
fn start_of(apps: &Apps, found: ScheduleRef<'_>) -> Result<Start, Refusal> {
    let ScheduleRef { app, schedule, .. } = found;
    let mut start = Start { input: schedule.input.clone(), ..Start::default() };
    if let Some(client) = found.client() {
        start.app = client_schedules::target(apps, app, &client.workflow)?.1.name();
        start.labels.clone_from(&client.labels);
        start.flow.key.clone_from(&client.key);
        start.apps.clone_from(&client.apps);
        start.sessions.clone_from(&client.sessions);
    } else {
        let named = apps.latest(app).and_then(|(_, latest)| latest.spec.scheduled.get(&schedule.name));
        start.app = qualified(app, named.map_or("", String::as_str));
    }
    start.labels.insert(SCHEDULE_LABEL.to_owned(), schedule.name.clone());
    Ok(start)
}
