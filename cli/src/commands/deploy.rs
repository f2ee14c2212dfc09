//! Implements `rekindle deploy`, which uploads an app to the cluster or, with `--check`, replays unfinished sessions against its code.

use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rekindle_console::apps::app_file::{self, AppFile};
use rekindle_console::apps::lint::Lint;
use rekindle_console::apps::target::Target;
use rekindle_console::apps::variables;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_model::limits::{BLOB_BYTES, BUNDLE_BYTES};
use rekindle_proto::status::NO_BLOB_STORE;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde_json::json;

use super::project::lint;
use super::{block_on, client, text};
use crate::args::Global;
use crate::args::apps::Deploy;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const STORE_HINT: &str = "hint: if every agent has the same `--blobs URL`, the limit is 256MiB";

pub(crate) fn run(args: &Deploy, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        note_env_files(&Target::resolve(&args.app.file)?);
        let changes = (&args.app.env[..], &args.unset_env[..]);
        let (app, client) =
            variables::read_for_cluster(&args.app.file, changes, Lint::Brief, || client(global)).await?;
        lint::warn(&app, output);
        if args.check {
            let checked = with_bundle(&app, async |request| check(&client, request).await).await?;
            return report_check(&checked, args.strict, output);
        }
        let named = |request| v1::DeployRequest { version: args.version.clone().unwrap_or_default(), ..request };
        let deployed = with_bundle(&app, async |request| upload(&client, named(request)).await).await?;
        let v1::DeployReply { revision, created, version, .. } = &deployed;
        let value = json!({"app": deployed.app, "revision": revision, "created": created, "version": version});
        output.value(&value, |_| text::deployed(&deployed))?;
        Ok(ExitCode::SUCCESS)
    })
}

pub(super) async fn with_bundle<T>(app: &AppFile, send: impl AsyncFn(v1::DeployRequest) -> Result<T>) -> Result<T> {
    match send(pack(app, BLOB_BYTES)?).await {
        // The second attempt leaves out large executables, or fails with the names of the largest files.
        Err(error) if lacks_store(&error) => {
            send(pack(app, BUNDLE_BYTES).map_err(|error| anyhow!("{error:#}\n{STORE_HINT}"))?).await
        }
        outcome => outcome,
    }
}

async fn check(client: &Client, request: v1::DeployRequest) -> Result<v1::DeployCheckReply> {
    let _progress = report_progress("replaying the unfinished sessions".to_owned());
    Ok(client.check_deploy(request).await?)
}

fn report_check(checked: &v1::DeployCheckReply, is_strict: bool, output: &Output) -> Result<ExitCode> {
    let status = super::worker::check::report(checked, "nothing was deployed", is_strict, output)?;
    if output.is_text() && checked.compatible > 0 {
        say(&format!(
            "hint: after `rekindle deploy`, `rekindle session upgrade --app {}` moves those that can",
            shown(&checked.app)
        ));
    }
    Ok(status)
}

/// Warns that `.env` files are left out. Called before the app is loaded, because a missing variable may make loading fail.
fn note_env_files(target: &Target) {
    for file in target.env_files() {
        say(&format!(
            "note: {} is left out: `deploy` does not load it, and uploads it only if an ignore file asks for it\n\
             hint: set secrets in the agents' environment, and pass other settings with --env NAME=VALUE",
            shown(&file.to_string_lossy())
        ));
    }
}

fn pack(app: &AppFile, limit: usize) -> Result<v1::DeployRequest> {
    let _progress = report_progress("compressing the code".to_owned());
    app.bundled(limit)
}

async fn upload(client: &Client, request: v1::DeployRequest) -> Result<v1::DeployReply> {
    let mebibytes = request.bundle.len() >> 20;
    let _progress = (mebibytes > 0).then(|| report_progress(format!("uploading {mebibytes} MiB")));
    app_file::deploy(client, request).await
}

fn lacks_store(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<ClientError>(), Some(ClientError::Refused { reason, .. }) if reason == NO_BLOB_STORE)
}

/// Prints the activity and its duration at intervals, until the returned value is dropped.
fn report_progress(activity: String) -> mpsc::Sender<()> {
    let ((running, ended), started) = (mpsc::channel(), Instant::now());
    std::thread::spawn(move || {
        while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            say(&format!("{activity}: {} s", started.elapsed().as_secs()));
        }
    });
    running
}
