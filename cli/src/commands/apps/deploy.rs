//! `rekindle deploy`

use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use rekindle_client::apps::app_file::{self, AppFile};
use rekindle_client::apps::target::Target;
use rekindle_client::terminal::output::{Output, shown};
use rekindle_client::terminal::stderr_log::say;
use rekindle_proto::client::{Client, ClientError};
use rekindle_proto::status::NO_BLOB_STORE;
use rekindle_proto::v1;
use rekindle_statemachine::apps::limits::{BLOB_BYTES, BUNDLE_BYTES};
use serde_json::json;

use super::text;
use crate::args::Global;
use crate::args::apps::Deploy;
use crate::commands::{block_on, client};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const STORE_HINT: &str = "hint: if every agent has the same `--blobs URL`, the limit is 256MiB";

pub(crate) fn run(args: &Deploy, global: &Global, output: &Output) -> Result<ExitCode> {
    let deployed = block_on(async {
        note_env_files(&Target::resolve(&args.file)?);
        let app = AppFile::read_with(&args.file, &args.env).await?;
        let client = client(global)?;
        match upload(&client, pack(&app, BLOB_BYTES)?, global).await {
            // The second attempt leaves out large executables, or fails with the names of the largest files.
            Err(error) if lacks_store(&error) => {
                let request = pack(&app, BUNDLE_BYTES).map_err(|error| anyhow!("{error:#}\n{STORE_HINT}"))?;
                upload(&client, request, global).await
            }
            deployed => deployed,
        }
    })?;
    let value = json!({"app": deployed.app, "revision": deployed.revision, "created": deployed.created});
    output.value(&value, |_| text::deployed(&deployed))?;
    Ok(ExitCode::SUCCESS)
}

/// It comes before the app is loaded, because a missing variable may be why that fails.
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

async fn upload(client: &Client, request: v1::DeployRequest, global: &Global) -> Result<v1::DeployReply> {
    let mebibytes = request.bundle.len() >> 20;
    let _progress = (mebibytes > 0).then(|| report_progress(format!("uploading {mebibytes} MiB")));
    app_file::deploy(client, request, global.timeout).await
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
