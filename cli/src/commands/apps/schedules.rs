//! `rekindle schedule …`

use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::views::{Summary, status_name};
use rekindle_console::terminal::output::{Output, columns, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1::{self, ScheduleAction};
use rekindle_rpc::Client;
use rekindle_statemachine::apps::revision::unknown_app;
use serde_json::json;

use super::text;
use crate::args::Global;
use crate::args::schedules::{Named, Schedule};
use crate::commands::{block_on, client};

pub(crate) fn run(command: &Schedule, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        let client = client(global)?;
        match command {
            Schedule::List { app } => list(&client, app.as_deref(), output).await,
            Schedule::Pause(named) => set_paused(&client, named, true, output).await,
            Schedule::Resume(named) => set_paused(&client, named, false, output).await,
            Schedule::Trigger(named) => {
                let reply = client.control_schedule(request(named, ScheduleAction::Trigger)).await?;
                let id = &reply.sessions.first().context("the cluster started no session")?.id;
                let value = json!({"app": named.app, "schedule": reply.schedule, "session": id});
                output.value(&value, |_| format!("session {} is started", shown(id)))
            }
            Schedule::Backfill { named, from, to, dry_run } => {
                let (from_ms, to_ms, dry_run) = (*from, to.unwrap_or(u64::MAX), *dry_run);
                let request =
                    v1::AppScheduleRequest { from_ms, to_ms, dry_run, ..request(named, ScheduleAction::Backfill) };
                backfill(&client, request, output).await
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

fn request(named: &Named, action: ScheduleAction) -> v1::AppScheduleRequest {
    let (app, schedule) = (named.app.clone(), named.schedule.clone().unwrap_or_default());
    v1::AppScheduleRequest { app, schedule, action: action.into(), ..Default::default() }
}

async fn list(client: &Client, only: Option<&str>, output: &Output) -> Result<()> {
    let mut apps = client.list_apps().await?;
    apps.retain(|app| only.is_none_or(|name| name == app.name));
    if let Some(name) = only.filter(|_| apps.is_empty()) {
        return Err(unknown_app(name).into());
    }
    let schedules = || apps.iter().flat_map(|app| app.schedules.iter().map(|schedule| (&app.name, schedule)));
    let value = |(app, it): (&String, &v1::AppSchedule)| {
        let next_ms = Some(it.next_ms).filter(|ms| *ms > 0);
        json!({
            "app": app, "name": it.name, "cron": it.cron, "timezone": it.timezone, "paused": it.paused, "next_ms": next_ms,
            "blocked_by": it.blocked_by.as_ref().map(Summary::of),
        })
    };
    output.value(&json!({"schedules": schedules().map(value).collect::<Vec<_>>()}), |_| {
        let mut rows = vec![["APP", "SCHEDULE", "CRON", "TIME ZONE", "NEXT"].map(str::to_owned).to_vec()];
        rows.extend(
            schedules()
                .map(|(app, it)| vec![app.clone(), it.name.clone(), it.cron.clone(), it.timezone.clone(), next(it)]),
        );
        if rows.len() == 1 { "no schedules".to_owned() } else { columns(&rows) }
    })?;
    if output.is_text() && schedules().any(|(_, schedule)| schedule.blocked_by.is_some()) {
        say(
            "hint: a blocked schedule skips its ticks until that session ends: resume or cancel it, or set `overlap=\"allow\"`",
        );
    }
    Ok(())
}

pub(super) fn next(schedule: &v1::AppSchedule) -> String {
    match &schedule.blocked_by {
        Some(session) => format!("blocked by {} session {}", status_name(session.status()), shown(&session.id)),
        None if schedule.paused => "paused".to_owned(),
        None => text::time(schedule.next_ms),
    }
}

async fn set_paused(client: &Client, named: &Named, paused: bool, output: &Output) -> Result<()> {
    let (action, done) = if paused { (ScheduleAction::Pause, "paused") } else { (ScheduleAction::Resume, "resumed") };
    let schedule = client.control_schedule(request(named, action)).await?.schedule;
    let value = json!({"app": named.app, "schedule": schedule, "paused": paused});
    output.value(&value, |_| format!("schedule {} of app {} is {done}", shown(&schedule), shown(&named.app)))
}

async fn backfill(client: &Client, mut request: v1::AppScheduleRequest, output: &Output) -> Result<()> {
    let (mut started, mut existing) = (Vec::new(), Vec::new());
    let schedule = loop {
        let page = match client.control_schedule(request.clone()).await {
            Err(error) if !started.is_empty() && !request.dry_run => {
                return Err(error)
                    .context("the backfill is incomplete; the same command starts the remaining sessions");
            }
            page => page?,
        };
        for v1::ScheduledSession { id, created } in page.sessions {
            (if created { &mut started } else { &mut existing }).push(id);
        }
        if page.next_ms == 0 {
            break page.schedule;
        }
        request.from_ms = page.next_ms;
    };
    let v1::AppScheduleRequest { app, dry_run, .. } = request;
    let value = json!({"app": app, "schedule": schedule, "dry_run": dry_run, "started": started, "existing": existing});
    output.value(&value, |_| {
        let ids: String = started.iter().map(|id| format!("{}\n", shown(id))).collect();
        let verb = if dry_run { "would be started" } else { "started" };
        format!("{ids}{} {verb}, {} existed already", text::sessions(started.len() as u64), existing.len())
    })
}
