//! Writes and reads the file of `session snapshot` and `session export` for an app session. Its `state` is opaque here.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_model::limits::BLOB_BYTES;
use rekindle_proto::v1;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;
/// Large enough for the state in base64.
const MAX_FILE_BYTES: u64 = BLOB_BYTES as u64 * 3 / 2;

#[derive(Serialize, Deserialize)]
struct File {
    /// The version of this format.
    rekindle_app_snapshot: u32,
    app: String,
    session: String,
    positions: BTreeMap<String, u64>,
    state: String,
}

/// An existing file stays intact until the new one is complete.
pub fn write(session: &str, snapshot: &v1::AppSnapshot, path: &Path) -> Result<()> {
    let file = File {
        rekindle_app_snapshot: FORMAT,
        app: snapshot.app.clone(),
        session: session.to_owned(),
        positions: snapshot.positions.clone().into_iter().collect(),
        state: STANDARD.encode(&snapshot.state),
    };
    let text = serde_json::to_string_pretty(&file)?;
    rekindle_files::rewrite(path, &text, rekindle_files::UserFile::Output)
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the state, for [`v1::AppRestoreRequest`].
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let name = path.display();
    let text = rekindle_files::read_document(path, MAX_FILE_BYTES)
        .with_context(|| format!("cannot read the snapshot {name}"))?;
    Ok(parse(path, &text)?.1)
}

/// Returns the session's id and state. `path` is for errors.
pub fn parse(path: &Path, text: &str) -> Result<(String, Vec<u8>)> {
    let name = path.display();
    let file: File = match serde_json::from_str(text) {
        Ok(file) => file,
        Err(_) if text.contains("\"rekindle_snapshot\"") => {
            bail!("{name} is the snapshot of a session that is not an app's\nhint: start it with its deployment file")
        }
        Err(error) => bail!("{name} is not the snapshot of an app session: {error}"),
    };
    let found = file.rekindle_app_snapshot;
    ensure!(found == FORMAT, "{name} has format {found}, and this release reads {FORMAT}");
    Ok((file.session, STANDARD.decode(file.state).with_context(|| format!("the snapshot {name} is damaged"))?))
}
