//! Looks up a session by id, so that a command can tell an app's session from a deployment file's.

use anyhow::Result;
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;

use super::{block_on, client};
use crate::args::Global;

/// The summary of an app's session.
pub(super) struct FoundApp {
    pub(super) summary: v1::AppSession,
    pub(super) generation: u64,
}

/// Fails if no session has the id, and returns `None` for the session of a deployment file.
pub(super) fn find(id: &str, stale: bool, global: &Global) -> Result<Option<FoundApp>> {
    let found = block_on(async { Ok(client(global)?.find_session(id, stale).await?) })?;
    Ok(match found.kind {
        Some(Kind::App(summary)) => Some(FoundApp { summary: *summary, generation: found.generation }),
        Some(Kind::Deployment(_)) | None => None,
    })
}
