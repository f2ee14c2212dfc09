//! Implements the `rekindle app` subcommands, and groups the other commands for apps and their sessions, such as `deploy` and `run`.

mod check;
pub(crate) mod demo;
pub(crate) mod deploy;
pub(crate) mod dev;
mod embedded;
pub(crate) mod init;
mod limits;
pub(crate) mod lint;
pub(crate) mod mcp;
mod protocol_check;
pub(super) mod python;
pub(crate) mod run;
pub(crate) mod schedules;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod test;
mod text;
pub(super) mod typescript;
mod versions;
mod watch;
pub(crate) mod worker;

use std::io::Read;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::{payload, views};
use rekindle_console::exit;
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_statemachine::apps::limits::BLOB_BYTES;
use serde_json::json;
use serde_json::value::RawValue;

use super::{block_on, client, parse_json};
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

/// Reads `JSON`, `@FILE` or `@-`. `what` names the argument in errors.
fn read_json(what: &str, argument: &str) -> Result<Box<RawValue>> {
    let Some(path) = argument.strip_prefix('@') else {
        return Ok(parse_json(what, argument, "; a file is @FILE")?.to_owned());
    };
    let source = if path == "-" { "standard input" } else { path };
    let text = read_file(Path::new(path)).with_context(|| format!("{what}: cannot read {source}"))?;
    serde_json::from_str(&text).map_err(|error| {
        let problem =
            if text.trim().is_empty() { "it is empty".to_owned() } else { payload::syntax_error(&text, &error) };
        exit::usage(format!("{what}: {source} is not JSON: {problem}"))
    })
}

fn read_payload(what: &str, argument: Option<&str>) -> Result<Option<v1::Payload>> {
    let Some(argument) = argument else { return Ok(None) };
    payload::from_json(Some(&*read_json(what, argument)?), None)
}

/// Also reads pipes, such as that of a shell's `<(…)`.
fn read_file(path: &Path) -> Result<String> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
    let mut bytes = Vec::new();
    source.take(BLOB_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    anyhow::ensure!(
        bytes.len() <= BLOB_BYTES,
        "it exceeds the limit of 256 MiB; store the data elsewhere and pass a reference"
    );
    Ok(rekindle_files::decode_text(bytes)?)
}

/// Refuses the first of these flags that is set.
fn refuse_flags(flags: &[(&str, bool)], hint: &str) -> Result<()> {
    match flags.iter().find(|(_, is_set)| *is_set) {
        Some((flag, _)) => Err(exit::usage(format!("{flag} applies to deployment files, not to apps\nhint: {hint}"))),
        None => Ok(()),
    }
}
