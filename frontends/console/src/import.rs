//! Builds the import request that continues a deployment-file session that a release up to 0.8.0 left in a cluster or a snapshot file.

mod snapshot_file;

use std::path::Path;

use anyhow::Result;
use rekindle_model::import::{ImportRequest, NO_REVISION, RoleMode, StableLine};
use rekindle_proto::payload::IMPORT;
use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use rekindle_rpc::{Client, ClientError};

pub use self::snapshot_file::is_snapshot;
use crate::deployment::DeploymentFile;

/// Whether the id is that of an unfinished session of such a release.
pub async fn is_waiting(client: &Client, id: &str) -> Result<bool> {
    match client.find_session(id, false).await {
        Ok(v1::FoundSession { kind: Some(Kind::App(session)), .. }) => {
            Ok(session.revision == NO_REVISION && session.status() == v1::AppStatus::Paused)
        }
        Ok(_) => Ok(false),
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_SESSION" => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The state for a [`v1::AppRestoreRequest`] that continues the stored session with the request's id. `file` is the
/// deployment file.
pub fn of_stored_session(file: &Path) -> Result<Vec<u8>> {
    Ok(encode(&DeploymentFile::read(file)?, None))
}

/// The same for a new session that starts from a snapshot file.
pub fn of_snapshot(file: &Path, snapshot: &Path) -> Result<Vec<u8>> {
    let deployment = DeploymentFile::read(file)?;
    let line = snapshot_file::read(snapshot, &deployment, &crate::job_directory::of(file)?)?;
    Ok(encode(&deployment, Some(line)))
}

fn encode(deployment: &DeploymentFile, snapshot: Option<StableLine>) -> Vec<u8> {
    let roles = deployment.roles.iter();
    let modes =
        roles.map(|(name, role)| (name.clone(), RoleMode { mode: role.mode, fresh_at_borders: role.fresh_at_borders }));
    IMPORT.encode(&ImportRequest { modes: modes.collect(), snapshot })
}
