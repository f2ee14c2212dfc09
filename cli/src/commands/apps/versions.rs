//! `rekindle app workers`, and the services that have yet to release a protocol.

use anyhow::Result;
use rekindle_console::apps::{verdicts, views};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_statemachine::apps::revision::unknown_app;
use serde_json::json;

pub(super) async fn list(client: &Client, only: Option<&str>, output: &Output) -> Result<()> {
    let mut apps = client.list_apps().await?;
    apps.retain(|app| only.is_none_or(|name| name == app.name));
    if let Some(name) = only.filter(|_| apps.is_empty()) {
        return Err(unknown_app(name).into());
    }
    apps.retain(|app| !app.workers.is_empty() || app.revisions.iter().any(|revision| !revision.version.is_empty()));
    output.value(&json!({"apps": apps.iter().map(views::app).collect::<Vec<_>>()}), |_| {
        if apps.is_empty() {
            return "no app has attached workers".to_owned();
        }
        let versions = tabulate(
            &["APP", "REVISION", "VERSION", "SESSIONS", "STRANDED", "ABSENT ROLES"],
            apps.iter().flat_map(versions),
        );
        let workers = tabulate(
            &["APP", "WORKER", "VERSION", "ROLES", "REVISIONS", "AGENTS", "STATUS"],
            apps.iter().flat_map(workers),
        );
        let mut text = format!("{}\n\n{}", versions.trim_end(), workers.trim_end());
        for app in &apps {
            for release in app.releases.iter().filter(|release| !release.released) {
                text += &format!("\napp {}: {}", shown(&app.name), verdicts::release_text(release));
            }
        }
        text
    })
}

/// The services that have to release the newest protocol of the apps that `is_wanted` accepts.
pub(super) async fn releases(client: &Client, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<v1::ServiceRelease>> {
    Ok(client.list_apps().await?.into_iter().filter(|app| is_wanted(&app.name)).flat_map(|app| app.releases).collect())
}

fn versions(app: &v1::AppInfo) -> impl Iterator<Item = Vec<String>> {
    app.revisions.iter().rev().enumerate().map(|(at, revision)| {
        vec![
            app.name.clone(),
            format!("{}{}", revision.number, if at == 0 && !app.deleted { " (latest)" } else { "" }),
            if revision.version.is_empty() { "(uploaded)".to_owned() } else { revision.version.clone() },
            revision.sessions.to_string(),
            revision.stranded.to_string(),
            revision.absent_roles.join(", "),
        ]
    })
}

fn workers(app: &v1::AppInfo) -> impl Iterator<Item = Vec<String>> {
    app.workers.iter().map(|worker| {
        let status = match (worker.leaving, worker.revisions.is_empty()) {
            (true, _) => "leaving",
            (false, true) => "fits no revision",
            (false, false) => "serving",
        };
        vec![
            app.name.clone(),
            worker.name.clone(),
            worker.version.clone(),
            if worker.roles.is_empty() { "all".to_owned() } else { worker.roles.join(", ") },
            worker.revisions.iter().map(u64::to_string).collect::<Vec<_>>().join(", "),
            worker.agents.join(", "),
            status.to_owned(),
        ]
    })
}
