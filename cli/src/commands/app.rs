//! Implements the `rekindle app` subcommands.

mod limits;
pub(super) mod versions;

use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use serde_json::json;

use super::{block_on, client, schedules, text};
use crate::args::Global;
use crate::args::apps::App;

/// `rekindle app …`
pub(crate) fn manage(command: &App, global: &Global, output: &Output) -> Result<ExitCode> {
    match command {
        App::List => {
            let apps = block_on(async { Ok(client(global)?.list_apps().await?) })?;
            output.value(&json!({"apps": apps.iter().map(views::app).collect::<Vec<_>>()}), |_| table(&apps))?;
        }
        App::Workers { app } => block_on(async { versions::list(&client(global)?, app.as_deref(), output).await })?,
        App::Release { app, version, share, role } => {
            let role = role.clone().unwrap_or_default();
            let request = v1::ReleaseRequest { app: app.clone(), version: version.clone(), share: *share, role };
            block_on(async { versions::release(&client(global)?, request, output).await })?;
        }
        App::Limit(args) => block_on(async { limits::run(&client(global)?, args, output).await })?,
        App::Delete { app } => {
            let apps = block_on(async {
                let client = client(global)?;
                client.delete_app(app).await?;
                Ok(client.list_apps().await?)
            })?;
            let unfinished: u64 = apps.iter().filter(|it| it.name == *app).flat_map(|it| it.sessions.values()).sum();
            let (value, app) = (json!({"app": app, "deleted": true, "unfinished_sessions": unfinished}), shown(app));
            output.value(&value, |_| format!("app {app} is deleted"))?;
            say(&format!(
                "warning: its sessions are not deleted: unfinished ones continue ({unfinished}), and finished ones are kept\n\
                 hint: `rekindle session cancel --app {app}` ends them, and `rekindle session delete --app {app}` deletes them"
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn table(apps: &[v1::AppInfo]) -> String {
    if apps.is_empty() {
        return "no apps".to_owned();
    }
    let rows = apps.iter().map(|app| {
        let latest = app.revisions.last().filter(|_| !app.deleted);
        let times = app.schedules.iter().map(|it| format!("{} (next {})", it.cron, schedules::next(it)));
        let times = times.chain((app.client_schedules > 0).then(|| format!("{} from clients", app.client_schedules)));
        let current = app.versions.iter().filter(|version| version.state() == v1::VersionState::Current);
        let mut current: Vec<&str> = current.map(|version| version.name.as_str()).collect();
        current.sort_unstable();
        current.dedup();
        let version = match latest {
            None => "deleted".to_owned(),
            Some(latest) if current.is_empty() => text::version("", latest.number),
            Some(_) => current.join(", "),
        };
        vec![
            app.name.clone(),
            version,
            latest.map_or_default(|latest| text::time(latest.deployed_ms)),
            app.revisions.iter().map(|revision| revision.sessions).sum::<u64>().to_string(),
            // `app.queued` lacks the sessions that wait for an agent or a worker.
            app.sessions.get("queued").copied().unwrap_or(app.queued).to_string(),
            times.collect::<Vec<_>>().join(", "),
            latest.map_or_default(|latest| latest.workflows.join(", ")),
        ]
    });
    tabulate(&["APP", "VERSION", "DEPLOYED", "SESSIONS", "QUEUED", "SCHEDULES", "WORKFLOWS"], rows)
}
