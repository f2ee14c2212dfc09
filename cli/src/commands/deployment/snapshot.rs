//! `rekindle session snapshot`: saves a session's state at its stable line to a [file](rekindle_console::snapshot).

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, bail};
use rekindle_agent::BlobError;
use rekindle_console::snapshot;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;

use crate::args::Global;
use crate::commands::{block_on, client};

/// A copy is retried when the session replaces its large checkpoints meanwhile.
const MAX_ATTEMPTS: usize = 20;

pub(crate) fn snapshot(
    session: &str,
    file: &Path,
    blobs: Option<&str>,
    global: &Global,
    output: &Output,
) -> Result<ExitCode> {
    #[derive(Serialize)]
    struct Written<'a> {
        session: &'a str,
        file: &'a Path,
        stable: BTreeMap<&'a str, u64>,
    }
    let saved = block_on(async { write(&client(global)?, session, file, blobs).await })?;
    let stable = saved.roles.iter().map(|role| (role.role.as_str(), role.position)).collect();
    output.value(&Written { session, file, stable }, |written| {
        let places = written.stable.iter().map(|(role, position)| format!("{} at {position}", shown(role)));
        format!("session {session} is in {}: {}", file.display(), places.collect::<Vec<_>>().join(", "))
    })?;
    if output.is_text() {
        say(
            "note: a session started from this file reuses the steps recorded so far; steps that this session runs later are run again",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes the snapshot. The session keeps running, so a checkpoint may be deleted before it is copied; the copy is then
/// retried with the newer checkpoints.
async fn write(client: &Client, session: &str, file: &Path, blobs: Option<&str>) -> Result<v1::SavedSession> {
    let mut saved = client.get_saved_session(session).await?;
    // Recorded steps are worth keeping even at the start: a new session does not run them again.
    if saved.roles.iter().all(|role| role.position == 0 && role.steps.is_empty()) {
        bail!(
            "session {session} has no border yet at which all its roles have a checkpoint: the snapshot would be \
             its initial state\n\
             hint: `rekindle session checkpoint {session}` requests checkpoints"
        );
    }
    for _ in 0..MAX_ATTEMPTS {
        let Err(error) = snapshot::write(&saved, file, blobs).await else { return Ok(saved) };
        if !matches!(error.downcast_ref(), Some(BlobError::Gone(_))) {
            return Err(error);
        }
        let later = client.get_saved_session(session).await?;
        if later == saved {
            return Err(error);
        }
        saved = later;
    }
    bail!(
        "session {session} saves new checkpoints faster than they can be copied\n\
         hint: a larger `checkpoint_every` keeps each for longer"
    )
}
