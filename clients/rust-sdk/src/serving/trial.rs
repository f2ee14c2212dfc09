//! Replays sessions against this code for `rekindle worker --check`. `frontends/local/src/replay.rs` is the other side.

use std::future::pending;
use std::path::PathBuf;

use futures::FutureExt;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::app::{App, Revision};
use crate::error::Result;
use crate::frames::{self, Close, Outbox};
use crate::host;
use crate::payload::Payload;

/// Runs the roles until the binary closes the connection, and returns its last frame. `files` are exported sessions.
pub(crate) async fn serve(
    app: App,
    roles: &[String],
    files: &[PathBuf],
    reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> Result<Option<Close>> {
    let Revision { manifest, sources } = app.revision(roles)?;
    for file in files {
        let path = file.to_string_lossy();
        let content = tokio::fs::read(file).await.map_err(|error| format!("cannot read {path}: {error}"))?;
        frames::write(&mut writer, 0, json!({"type": "session", "path": path}), Payload::bytes(content)).await?;
    }
    let revision = json!({"manifest": manifest, "sources": sources, "roles": roles}).to_string();
    frames::write(&mut writer, 0, json!({"type": "replay"}), Payload::bytes(revision)).await?;
    writer.flush().await?;
    let (outbox, writer) = Outbox::new(writer);
    tokio::select! {
        close = host::serve(app.into_program().into(), outbox, reader) => Ok(close?),
        // After a failed write, the reader may still find the reason.
        close = writer.then(|_| pending()) => close,
    }
}
