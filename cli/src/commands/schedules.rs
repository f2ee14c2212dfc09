//! Implements the `rekindle schedule` subcommands, which list, set, pause and trigger the schedules that start sessions.

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use rekindle_console::apps::millis;
use rekindle_console::sessions::schedules::{View, owner};
use rekindle_console::sessions::views::status_name;
use rekindle_console::terminal::output::{Output, columns, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1::{self, ScheduleAction};
use rekindle_rpc::Client;
use serde::Serialize;
use serde_json::json;

use super::inputs::read_payload;
use super::{block_on, client, text};
use crate::args::Global;
use crate::args::schedules::{Named, Schedule, Set};

pub(crate) fn run(command: &Schedule, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        let client = client(global)?;
        match command {
            Schedule::List { app, label } => {
                let app = app.clone().unwrap_or_default();
                let labels = label.iter().cloned().collect();
                list(&client, v1::ListSchedulesRequest { app, labels, limit: 1_000, ..Default::default() }, output)
                    .await
            }
            Schedule::Set(args) => set(&client, args, output).await,
            Schedule::Delete { app, schedule } => {
                let named = Named { app: app.clone(), schedule: Some(schedule.clone()) };
                let reply = client.control_schedule(request(&named, ScheduleAction::Delete)).await?;
                ensure!(reply.deleted, "app `{}` has no schedule `{}`", shown(app), shown(schedule));
                let value = json!({"app": app, "schedule": schedule});
                output.value(&value, |_| format!("schedule {} of app {} is deleted", shown(schedule), shown(app)))
            }
            Schedule::Pause(named) => set_paused(&client, named, true, output).await,
            Schedule::Resume { named, restored: false } => set_paused(&client, named, false, output).await,
            Schedule::Resume { named, restored: true } => {
                client.control_schedule(request(named, ScheduleAction::ResumeRestored)).await?;
                let value = json!({"app": named.app, "schedule": null, "paused": false});
                output.value(&value, |_| format!("the restored schedules of app {} are resumed", shown(&named.app)))
            }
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

async fn set(client: &Client, args: &Set, output: &Output) -> Result<()> {
    let request = v1::SetScheduleRequest {
        request_id: Vec::new(),
        app: args.app.clone(),
        name: args.schedule.clone(),
        cron: args.cron.clone(),
        timezone: args.timezone.clone(),
        input: read_payload("--input", args.input.as_deref())?,
        labels: args.label.iter().cloned().collect(),
        key: args.key.clone().unwrap_or_default(),
        allows_overlap: args.overlap == "allow",
        max_late_ms: args.max_late.map(millis),
    };
    let reply = client.set_schedule(request).await?;
    for warning in &reply.warnings {
        say(&format!("warning: {warning}"));
    }
    let schedule = reply.schedule.unwrap_or_default();
    let done = if reply.created { "created" } else { "replaced" };
    output.value(&View::of(&schedule), |_| {
        format!("schedule {} of app {} is {done}; next: {}", schedule.name, schedule.app, next(&schedule))
    })
}

async fn list(client: &Client, mut request: v1::ListSchedulesRequest, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Listed<'a> {
        schedules: Vec<View<'a>>,
    }
    let mut schedules = Vec::new();
    loop {
        let page = client.list_schedules(request.clone()).await?;
        schedules.extend(page.schedules);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    let row = |it: &v1::AppSchedule| {
        let skipped = (it.skipped_late + it.skipped_overlap).to_string();
        [it.app.as_str(), &it.name, &it.cron, &it.timezone, &next(it), owner(it), &skipped].map(shown)
    };
    output.value(&Listed { schedules: schedules.iter().map(View::of).collect() }, |_| {
        let headings = ["APP", "SCHEDULE", "CRON", "TIME ZONE", "NEXT", "OWNER", "SKIPPED"].map(str::to_owned);
        let rows: Vec<_> = std::iter::once(headings).chain(schedules.iter().map(row)).map(Vec::from).collect();
        if schedules.is_empty() { "no schedules".to_owned() } else { columns(&rows) }
    })?;
    if output.is_text() && schedules.iter().any(|schedule| schedule.blocked_by.is_some()) {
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
        None if !schedule.blocked_reason.is_empty() => format!("blocked: {}", schedule.blocked_reason),
        None if schedule.next_ms == 0 => "never".to_owned(),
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
