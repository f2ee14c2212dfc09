//! Starts the sessions of schedules, and lets clients pause, resume and trigger a schedule.

use std::collections::BTreeMap;

use super::starting;
use crate::apps::model::provenance::{Provenance, SCHEDULE_LABEL, Starter};
use crate::apps::model::revision::unknown_app;
use crate::apps::model::revision::workflows::qualified;
use crate::apps::model::{PAUSED, RevisionSpec, Schedule, ScheduleAction, ScheduleControl, Start, Tick};
use crate::apps::rules::context::ApplyContext;
use crate::ids::{Generation, SessionId};
use crate::reply::{AppReply, Refusal};

pub(crate) fn control(context: &mut ApplyContext<'_>, control: &ScheduleControl) -> Result<AppReply, Refusal> {
    let (_, revision) = context.state.latest(&control.app).ok_or_else(|| unknown_app(&control.app))?;
    let schedule = revision.spec.schedule(&control.schedule)?;
    let (name, mut reply) = (schedule.name.clone(), AppReply::Done);
    if let ScheduleAction::Start { id, seed, apps } = &control.action {
        let mut start = scheduled_start(&revision.spec, schedule, id, *seed);
        start.apps.clone_from(apps);
        reply = starting::start_as(context, &start, provenance(schedule))?;
    }
    let app = context.state.apps.get_mut(&control.app);
    let last = app.and_then(|app| app.ticks.get_mut(&name)).ok_or(Refusal::Stale)?;
    match control.action {
        ScheduleAction::Pause => last.at = PAUSED,
        ScheduleAction::Resume if last.is_paused() => last.at = context.now,
        // The next tick does not overlap with this session, unless the schedule allows that.
        ScheduleAction::Start { .. } if reply == (AppReply::Started { created: true }) => {
            last.session = Some(Generation(context.entry));
        }
        ScheduleAction::Resume | ScheduleAction::Start { .. } => {}
    }
    Ok(reply)
}

pub(crate) fn tick(context: &mut ApplyContext<'_>, tick: &Tick) -> Result<AppReply, Refusal> {
    let (_, revision) = context.state.latest(&tick.app).ok_or(Refusal::Stale)?;
    let schedule = revision.spec.schedules.iter().find(|schedule| schedule.name == tick.schedule);
    let last = context.state.app(&tick.app).and_then(|app| app.ticks.get(&tick.schedule));
    let (Some(schedule), Some(last)) = (schedule, last.filter(|last| last.at < tick.at)) else {
        return Err(Refusal::Stale);
    };
    let overlaps = last.session.is_some_and(|previous| context.state.session(previous).is_some());
    let outcome = if overlaps && !schedule.overlap {
        Ok(AppReply::Started { created: false })
    } else {
        let request = scheduled_start(&revision.spec, schedule, &tick.id, tick.seed);
        starting::start_as(context, &request, provenance(schedule))
    };
    // A rejected tick is consumed too; otherwise the leader would propose it forever.
    let created = outcome == Ok(AppReply::Started { created: true });
    if let Some(last) = context.state.apps.get_mut(&tick.app).and_then(|app| app.ticks.get_mut(&tick.schedule)) {
        last.at = tick.at;
        last.session = if created { Some(Generation(context.entry)) } else { last.session };
    }
    outcome
}

fn provenance(schedule: &Schedule) -> Provenance {
    Provenance::by(Starter::Schedule(schedule.name.clone()))
}

fn scheduled_start(spec: &RevisionSpec, schedule: &Schedule, id: &SessionId, seed: [u8; 16]) -> Start {
    Start {
        app: qualified(&spec.app, spec.scheduled.get(&schedule.name).map_or("", String::as_str)),
        id: id.clone(),
        input: schedule.input.clone(),
        labels: BTreeMap::from([(SCHEDULE_LABEL.to_owned(), schedule.name.clone())]),
        seed,
        ..Start::default()
    }
}
