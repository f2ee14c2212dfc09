//! Pauses, resumes, triggers, backfills and deletes schedules.

use rekindle_model::command::{Command, ScheduleAction, ScheduleControl};
use rekindle_model::ids::{EntryTime, RequestId, SessionId};
use rekindle_model::reply::Reply;
use rekindle_model::revision::workflows::qualified;
use rekindle_model::revision::{Schedule, unknown_app};
use rekindle_proto::convert::request;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::tables::Apps;
use rekindle_state::tables::schedules::ScheduleRef;

use super::listing::{id_prefix, is_visible, split_name};
use crate::access::authorization::Caller;
use crate::leader::handle::{ClusterHandle, unreadable};
use crate::leader::schedules::times::{Times, session_id};
use crate::leader::schedules::zones::Zones;

/// Maximum number of ticks that one call backfills.
const BACKFILL_PAGE: usize = 100;

/// The schedule that a request names.
struct Subject {
    app: String,
    /// With its series. `None` for an action that needs no schedule.
    schedule: Option<(Schedule, String)>,
}

pub(crate) async fn control<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::AppScheduleRequest,
    commit: impl Fn(Option<RequestId>, Command) -> F,
) -> Result<v1::AppScheduleReply, RequestError> {
    cluster.consensus.read_barrier().await?;
    let apps = cluster.replica.machine().state().apps().clone();
    let Subject { app, schedule } = subject(&apps, caller, &request)?;
    drop(apps);
    let name = schedule.as_ref().map_or(&request.schedule, |(schedule, _)| &schedule.name);
    let commit = |id, action| {
        let control = ScheduleControl { app: app.clone(), schedule: name.clone(), action };
        commit(id, Command::Schedule(Box::new(control)))
    };
    let mut reply = v1::AppScheduleReply { schedule: name.clone(), ..Default::default() };
    let ticks = match (request.action(), &schedule) {
        (v1::ScheduleAction::Unspecified, _) => return Err(RequestError::invalid("the request names no action")),
        (v1::ScheduleAction::Trigger, Some((_, series))) => {
            // Derive the session id from the request id, so that a retry does not start a second session.
            let suffix = blake3::hash(request::request_id(&request.request_id)?.to_string().as_bytes()).to_hex();
            vec![(SessionId(format!("{app}:{series}:manual-{}", &suffix[..16])), None)]
        }
        (v1::ScheduleAction::Backfill, Some((schedule, series))) => {
            let from = EntryTime(request.from_ms);
            let to = EntryTime(request.to_ms).min(cluster.replica.now());
            if from > to {
                return Err(RequestError::invalid("a backfill must begin before its end, and in the past"));
            }
            let times = Times::parse(schedule, &mut Zones::default()).map_err(RequestError::invalid)?;
            let mut ticks = times.since(from).take_while(|at| *at <= to);
            let page = ticks.by_ref().take(BACKFILL_PAGE).map(|at| (session_id(&app, series, at), Some(at))).collect();
            reply.next_ms = ticks.next().map_or(0, |at| at.0);
            page
        }
        (v1::ScheduleAction::Trigger | v1::ScheduleAction::Backfill, None) => Vec::new(),
        _ if request.dry_run => return Ok(reply),
        (v1::ScheduleAction::Pause, _) => return commit(None, ScheduleAction::Pause).await.and(Ok(reply)),
        (v1::ScheduleAction::Resume, _) => return commit(None, ScheduleAction::Resume).await.and(Ok(reply)),
        (v1::ScheduleAction::ResumeRestored, _) => {
            return commit(None, ScheduleAction::ResumeRestored).await.and(Ok(reply));
        }
        (v1::ScheduleAction::Delete, found) => {
            let id = request::request_id(&request.request_id)?;
            if found.is_some() {
                commit(Some(id), ScheduleAction::Delete).await?;
            }
            reply.deleted = found.is_some() || cluster.replica.machine().state().has_accepted(id);
            return Ok(reply);
        }
    };
    let apps = caller.access()?.apps;
    // One at a time, so that a queue keeps the order of the ticks.
    for (id, at) in ticks {
        let created = if request.dry_run {
            let machine = cluster.replica.machine();
            machine.state().apps().find(&id).is_none()
                && cluster.consensus.history().find(machine.state().apps(), &id).map_err(unreadable)?.is_none()
        } else {
            cluster.check_capacity(&id.0)?;
            let action = ScheduleAction::Start { id: id.clone(), seed: rand::random(), apps: apps.clone(), at };
            commit(None, action).await? == Reply::Started { created: true }
        };
        reply.sessions.push(v1::ScheduledSession { id: id.0, created });
    }
    Ok(reply)
}

/// Finds the schedule, and checks that the caller may change it.
fn subject(apps: &Apps, caller: &Caller, request: &v1::AppScheduleRequest) -> Result<Subject, RequestError> {
    let access = caller.access()?;
    let (app, workflow) = split_name(apps, &request.app);
    let check_series = |workflow, name| caller.check_series_access((app, workflow), &id_prefix(app, name));
    let without_schedule = || match apps.latest(app) {
        Some(_) => Ok(Subject { app: app.to_owned(), schedule: None }),
        None => Err(RequestError::from(unknown_app(&request.app))),
    };
    if request.action() == v1::ScheduleAction::ResumeRestored {
        caller.check_app_access(app)?;
        caller.check_series_access((app, ""), &format!("{app}:"))?;
        return without_schedule();
    }
    let found = apps.find_schedule(app, &request.schedule);
    match &found {
        Ok(found) if is_visible(&access, *found) => {}
        Ok(found) if found.client().is_some() => check_series(found.workflow, &request.schedule)?,
        // A token learns that a name is free only if it could set that schedule.
        Err(_) if !access.manages(app) && check_series(workflow, &request.schedule).is_ok() => {}
        Ok(_) | Err(_) => caller.check_app_access(app)?,
    }
    let is_meant = |found: &ScheduleRef<'_>| workflow.is_empty() || found.workflow == workflow;
    match found {
        Ok(found) if is_meant(&found) => {
            let schedule = Some((found.schedule.clone(), found.series().to_owned()));
            Ok(Subject { app: app.to_owned(), schedule })
        }
        Ok(found) => Err(RequestError::invalid(format!(
            "schedule `{}` starts `{}`, and not this workflow",
            found.schedule.name,
            qualified(app, found.workflow)
        ))),
        Err(_) if request.action() == v1::ScheduleAction::Delete => without_schedule(),
        // The usual message lists the schedules of the code.
        Err(_) if !access.manages(app) => Err(RequestError::invalid("the app has no schedule of this name")),
        Err(refusal) => Err(refusal.into()),
    }
}
