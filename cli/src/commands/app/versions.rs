//! Implements `rekindle app workers`, which lists an app's versions and attached workers, and `app release`, which directs new sessions to
//! a version. It also finds the services that have yet to release a protocol.

use anyhow::Result;
use rekindle_console::sessions::{verdicts, views};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::revision::unknown_app;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde_json::json;

const SHARE_COLUMNS: [&str; 5] = ["APP", "VERSION", "ROLES", "STATE", "NEW SESSIONS"];

pub(super) async fn release(client: &Client, request: v1::ReleaseRequest, output: &Output) -> Result<()> {
    let name = request.app.clone();
    client.release(request).await?;
    let apps = client.list_apps().await?;
    let app = apps.iter().find(|app| app.name == name).ok_or_else(|| unknown_app(&name))?;
    output.value(&views::app(app), |_| tabulate(&SHARE_COLUMNS, shares(app)))?;
    let is_uploaded = app.revisions.iter().all(|revision| revision.version.is_empty());
    let withdrawn = app.versions.iter().filter(|version| version.state() == v1::VersionState::Withdrawn);
    for version in withdrawn.filter(|_| is_uploaded && app.revisions.len() > 1) {
        say(&format!(
            "hint: sessions keep their uploaded code; `rekindle session upgrade --app {} --version {}` moves them",
            shown(&name),
            shown(&version.name)
        ));
    }
    Ok(())
}

fn shares(app: &v1::AppInfo) -> impl Iterator<Item = Vec<String>> {
    app.versions.iter().map(|version| {
        vec![
            app.name.clone(),
            version.name.clone(),
            if version.roles.is_empty() { "all".to_owned() } else { version.roles.join(", ") },
            views::version_state(version).to_owned(),
            format!("{}%", version.share),
        ]
    })
}

pub(super) async fn list(client: &Client, only: Option<&str>, output: &Output) -> Result<()> {
    let mut apps = client.list_apps().await?;
    apps.retain(|app| only.is_none_or(|name| name == app.name));
    if let Some(name) = only.filter(|_| apps.is_empty()) {
        return Err(unknown_app(name).into());
    }
    let is_attached = |app: &v1::AppInfo| app.revisions.iter().any(|revision| !revision.version.is_empty());
    let has_canary = |app: &v1::AppInfo| app.versions.iter().any(|it| it.state() == v1::VersionState::Canary);
    apps.retain(|app| !app.workers.is_empty() || is_attached(app) || has_canary(app) || only.is_some());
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
        let shares = tabulate(&SHARE_COLUMNS, apps.iter().flat_map(shares));
        let mut text = format!("{}\n\n{}", shares.trim_end(), versions.trim_end());
        if apps.iter().any(|app| !app.workers.is_empty() || is_attached(app)) {
            text += &format!("\n\n{}", workers.trim_end());
        }
        for app in &apps {
            for release in app.releases.iter().filter(|release| !release.released) {
                text += &format!("\napp {}: {}", shown(&app.name), verdicts::release_text(release));
            }
        }
        text
    })
}

/// The services that have to release the newest protocol of the apps that `is_wanted` accepts.
pub(crate) async fn releases(client: &Client, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<v1::ServiceRelease>> {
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
            (false, true) => "gets no sessions",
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
