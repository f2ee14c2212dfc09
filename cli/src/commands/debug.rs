//! Implements `rekindle debug bundle`, which packs the nodes' status and metrics and the sessions' details into an archive for a bug
//! report.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_files::AtomicFile;
use rekindle_proto::v1::{self, AppStatus};
use serde::Serialize;

use super::{block_on, client, client_of, cluster, session};
use crate::args::apps::SessionFilter;
use crate::args::{Bundle, Cluster, DebugCommand, Global, Session, SessionLogs};

/// The timeout per request. A cluster that needs a debug bundle may well be unresponsive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_LISTED_SESSIONS: u32 = 1_000;

pub(crate) fn run(DebugCommand::Bundle(bundle): &DebugCommand, global: &Global, output: &Output) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Written<'a> {
        file: &'a Path,
        files: Vec<&'a String>,
        missing: &'a BTreeMap<String, String>,
    }
    let (file, path) = (&bundle.file, bundle.file.display());
    ensure!(file.symlink_metadata().is_err(), "{path} already exists\nhint: name another file");
    let archive = AtomicFile::begin_output(file).with_context(|| format!("cannot write {path}"))?;
    let found = gather(bundle, &Global { timeout: global.timeout.min(REQUEST_TIMEOUT), ..global.clone() })?;
    found.pack(archive).with_context(|| format!("cannot write {path}"))?;
    for (name, why) in &found.missing {
        say(&format!("missing: {name}: {}", shown(why)));
    }
    let written = Written { file, files: found.files.keys().collect(), missing: &found.missing };
    output.value(&written, |written| format!("{path} holds {} files", written.files.len()))?;
    Ok(ExitCode::SUCCESS)
}

/// By file name: the contents, or the reason why the file is missing.
#[derive(Default)]
struct Contents {
    files: BTreeMap<String, String>,
    missing: BTreeMap<String, String>,
}

/// Fails only if no node answers at all.
fn gather(bundle: &Bundle, global: &Global) -> Result<Contents> {
    let mut found = Contents::default();
    let stale =
        !found.command("cluster.json", |output| cluster::run(&Cluster::Status { stale: false }, global, output));
    let answering = block_on(answering(global))?;
    // Skip nodes that accept connections but do not respond, or every request would time out on them.
    let global = &Global { endpoints: if stale { answering } else { global.endpoints.clone() }, ..global.clone() };
    let status =
        block_on(async { Ok(client(global)?.get_status(v1::GetStatusRequest { stale, digest: false }).await?) })?;
    for v1::Node { id, endpoint, .. } in status.nodes {
        let metrics = block_on(async { Ok(client_of([&endpoint], global)?.get_metrics().await?) });
        if found.add(&format!("nodes/{id}/metrics.txt"), metrics) {
            let alone = Global { endpoints: vec![endpoint], ..global.clone() };
            let status = Cluster::Status { stale: true };
            found.command(&format!("nodes/{id}/status.json"), |output| cluster::run(&status, &alone, output));
        }
    }
    // Only a leader serves sessions.
    let filter = SessionFilter { limit: Some(MAX_LISTED_SESSIONS), ..SessionFilter::default() };
    if found.command("sessions.json", |output| session::list::run(&filter, global, output)) {
        match block_on(async { session::list::matches(&client(global)?, &filter, &[], MAX_LISTED_SESSIONS).await }) {
            Ok(matches) => found.sessions(matches.apps.sessions, bundle, global),
            Err(error) => drop(found.add("sessions/", Err(error))),
        }
    }
    let about = serde_json::json!({
        "made_at": humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        "made_by": env!("CARGO_PKG_VERSION"),
        "stale": stale,
        "missing": found.missing,
    });
    found.add("bundle.json", Ok(format!("{about:#}\n")));
    Ok(found)
}

/// A session as `session show` prints it, without the values that its roles and clients have provided.
fn without_values(session: v1::AppSession) -> Result<String> {
    let role = |role: v1::AppRole| v1::AppRole { question: None, waits: Vec::new(), published: None, ..role };
    let roles = session.roles.into_iter().map(role).collect();
    let (rollbacks, orphaned_steps, resolved_steps) = Default::default();
    let session =
        v1::AppSession { input: None, result: None, roles, rollbacks, orphaned_steps, resolved_steps, ..session };
    Ok(serde_json::to_string(&views::Session::of(&session))? + "\n")
}

/// The endpoints that respond; all of them if none does, so that the next request reports why.
async fn answering(global: &Global) -> Result<Vec<String>> {
    let statuses = client(global)?.statuses(false).await;
    let answering: Vec<_> = statuses.into_iter().filter_map(|(at, status)| status.is_ok().then_some(at)).collect();
    Ok(if answering.is_empty() { global.endpoints.clone() } else { answering })
}

impl Contents {
    fn sessions(&mut self, mut sessions: Vec<v1::AppSession>, bundle: &Bundle, global: &Global) {
        let unwell = [AppStatus::Paused, AppStatus::Failed, AppStatus::TimedOut];
        sessions.sort_by_key(|session| (!unwell.contains(&session.status()), Reverse(session.started_ms)));
        for v1::AppSession { id, .. } in sessions.into_iter().take(bundle.sessions) {
            let name = session::export::file_name(&id);
            let described = block_on(async { without_values(client(global)?.get_app_session(&id).await?) });
            self.add(&format!("sessions/{name}"), described);
            if bundle.logs.is_some() {
                let logs =
                    SessionLogs { session: id, role: Vec::new(), previous: false, follow: false, tail: bundle.logs };
                self.command(&format!("logs/{name}l"), |output| session::run(&Session::Logs(logs), global, output));
            }
        }
    }

    /// Captures a command's `-o json` output in the bundle. Returns whether there was any.
    fn command(&mut self, name: &str, command: impl FnOnce(&Output) -> Result<ExitCode>) -> bool {
        let output = Output::kept();
        let outcome = command(&output);
        self.add(name, outcome.map(|_| output.into_kept()))
    }

    fn add(&mut self, name: &str, text: Result<String>) -> bool {
        let is_there = text.is_ok();
        match text {
            Ok(text) => self.files.insert(name.to_owned(), text),
            Err(error) => self.missing.insert(name.to_owned(), format!("{error:#}")),
        };
        is_there
    }

    fn pack(&self, file: AtomicFile) -> io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        for (name, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(now.as_secs());
            archive.append_data(&mut header, format!("rekindle-bundle/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.finish()
    }
}
