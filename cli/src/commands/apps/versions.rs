//! `rekindle app workers`

use anyhow::Result;
use rekindle_console::apps::views;
use rekindle_console::terminal::output::{Output, tabulate};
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
        format!("{}\n\n{workers}", versions.trim_end())
    })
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
