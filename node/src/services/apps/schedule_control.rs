//! Pauses, resumes, triggers and backfills schedules.

use std::sync::Arc;

use rekindle_proto::convert::request;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::apps::Apps;
use rekindle_statemachine::apps::command::{AppCommand, AppReply};
use rekindle_statemachine::apps::revision::unknown_app;
use rekindle_statemachine::apps::schedules::{ScheduleAction, ScheduleControl};
use rekindle_statemachine::ids::{EntryTime, SessionId};

use super::schedules::{Times, session_id};
use crate::services::authorization::Caller;
use crate::services::cluster::ClusterService;
use crate::services::cluster::history::unreadable;

/// Maximum number of ticks that one call backfills.
const BACKFILL_PAGE: usize = 100;

pub(super) async fn control<F: Future<Output = Result<AppReply, RequestError>>>(
    cluster: &ClusterService,
    caller: &Caller,
    request: v1::AppScheduleRequest,
    commit: impl Fn(AppCommand) -> F,
) -> Result<v1::AppScheduleReply, RequestError> {
    cluster.consensus.read_barrier().await?;
    let latest = |apps: &Apps| Some((Arc::clone(&apps.latest(&request.app)?.1.spec), apps.app(&request.app)?.clone()));
    let (spec, record) = latest(cluster.replica.state().apps()).ok_or_else(|| unknown_app(&request.app))?;
    let (app, schedule, apps) = (&spec.app, spec.schedule(&request.schedule)?, caller.access()?.apps);
    let series = record.series(&schedule.name);
    let commit = |action| {
        let control = ScheduleControl { app: app.clone(), schedule: schedule.name.clone(), action };
        commit(AppCommand::Schedule(Box::new(control)))
    };
    let mut reply = v1::AppScheduleReply { schedule: schedule.name.clone(), ..Default::default() };
    let ids = match request.action() {
        v1::ScheduleAction::Unspecified => return Err(RequestError::invalid("the request names no action")),
        v1::ScheduleAction::Pause | v1::ScheduleAction::Resume if request.dry_run => return Ok(reply),
        v1::ScheduleAction::Pause => return commit(ScheduleAction::Pause).await.and(Ok(reply)),
        v1::ScheduleAction::Resume => return commit(ScheduleAction::Resume).await.and(Ok(reply)),
        v1::ScheduleAction::Trigger => {
            // Derive the session id from the request id, so that a retry does not start a second session.
            let suffix = blake3::hash(request::request_id(&request.request_id)?.to_string().as_bytes()).to_hex();
            vec![SessionId(format!("{app}:{series}:manual-{}", &suffix[..16]))]
        }
        v1::ScheduleAction::Backfill => {
            let (from, to) = (EntryTime(request.from_ms), EntryTime(request.to_ms).min(cluster.replica.now()));
            if from > to {
                return Err(RequestError::invalid("a backfill must begin before its end, and in the past"));
            }
            let times = Times::parse(schedule).map_err(RequestError::invalid)?;
            let mut ticks = times.since(from).take_while(|at| *at <= to);
            let page = ticks.by_ref().take(BACKFILL_PAGE).map(|at| session_id(app, series, at)).collect();
            reply.next_ms = ticks.next().map_or(0, |at| at.0);
            page
        }
    };
    // One at a time, so that a queue keeps the order of the ticks.
    for id in ids {
        let created = if request.dry_run {
            let state = cluster.replica.state();
            state.apps().find(&id).is_none()
                && cluster.consensus.history().find(state.apps(), &id).map_err(unreadable)?.is_none()
        } else {
            cluster.check_capacity(&id.0)?;
            let action = ScheduleAction::Start { id: id.clone(), seed: rand::random(), apps: apps.clone() };
            commit(action).await? == AppReply::Started { created: true }
        };
        reply.sessions.push(v1::ScheduledSession { id: id.0, created });
    }
    Ok(reply)
}
