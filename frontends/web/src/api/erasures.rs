//! Implements the HTTP endpoint that erases the stored data of sessions.

use std::collections::HashMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use rekindle_console::sessions::erasure::Receipt;
use rekindle_proto::v1;
use serde::Deserialize;

use super::body::Body;
use super::error::Reply;
use super::extract::{Caller, Parameters};
use super::sessions::DEFAULT_WAIT_MS;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Erasure {
    labels: HashMap<String, String>,
    ids: Vec<String>,
    terminate: bool,
    dry_run: bool,
}

/// Refuses `?dry_run=true`, which would otherwise erase.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wait {
    wait_ms: Option<u64>,
}

pub(super) async fn erase(
    Caller(client): Caller,
    Parameters(Wait { wait_ms }): Parameters<Wait>,
    Body(Erasure { labels, ids, terminate, dry_run }): Body<Erasure>,
) -> Reply {
    let wait_ms = wait_ms.unwrap_or(DEFAULT_WAIT_MS).max(1);
    let request = v1::AppEraseRequest { labels, ids, terminate, wait_ms, dry_run: true, ..Default::default() };
    let mut erasure = client.erase(request.clone()).await?;
    if !dry_run {
        erasure = client.erase(v1::AppEraseRequest { continued: Some(erasure), dry_run, ..request }).await?;
    }
    let status = if erasure.confirmed || dry_run { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, Json(Receipt::from(erasure))).into_response())
}
