//! The web UI's searches that the HTTP API does not cover: sessions of deployment files, and an id of either kind.

use std::cmp::Reverse;

use axum::extract::Query;
use rekindle_console::apps::views::Summary;
use rekindle_console::views::session::Row;
use rekindle_proto::v1::found_session::Kind;
use rekindle_rpc::ClientError;
use serde::Deserialize;
use serde_json::json;
use tonic::Code::{InvalidArgument, NotFound, PermissionDenied};

use crate::UserClient;
use crate::responses::{WebResult, json};

const MAX_PAGE: usize = 500;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// A part of the name.
    search: String,
    /// Phases, separated by commas.
    status: String,
    since_ms: u64,
    until_ms: Option<u64>,
    offset: usize,
    limit: Option<usize>,
}

/// A page of the sessions of deployment files: paused ones first, then unfinished ones, each newest first. `count` is the total over all
/// pages.
pub(super) async fn deployments(UserClient(client): UserClient, Query(filter): Query<Filter>) -> WebResult {
    let rows = client.list_sessions(false).await?.into_iter().map(Row::try_from);
    let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
    let search = filter.search.to_ascii_lowercase();
    rows.retain(|row| {
        (filter.status.is_empty() || filter.status.split(',').any(|phase| phase == row.phase))
            && row.started_at_ms >= filter.since_ms
            && filter.until_ms.is_none_or(|until_ms| row.started_at_ms < until_ms)
            && row.session.to_ascii_lowercase().contains(&search)
    });
    let is_finished = |row: &Row| matches!(row.phase, "completed" | "failed" | "cancelled");
    rows.sort_by_key(|row| (row.phase != "paused", is_finished(row), Reverse(row.generation)));
    let limit = filter.limit.unwrap_or(MAX_PAGE).min(MAX_PAGE);
    let page: Vec<&Row> = rows.iter().skip(filter.offset).take(limit).collect();
    json(&json!({"sessions": page, "count": rows.len()}))
}

#[derive(Deserialize)]
pub(super) struct IdQuery {
    id: String,
}

/// The session with this id, under the key of its kind. An id that is unknown or outside the token's prefix finds nothing.
pub(super) async fn find(UserClient(client): UserClient, Query(IdQuery { id }): Query<IdQuery>) -> WebResult {
    let kind = match client.find_session(&id, false).await {
        Err(ClientError::Refused { code: NotFound | InvalidArgument | PermissionDenied, .. }) => None,
        found => found?.kind,
    };
    json(&match kind {
        Some(Kind::App(session)) => json!({"app": Summary::of(&session)}),
        Some(Kind::Deployment(summary)) => json!({"deployment": Row::try_from(summary)?}),
        None => json!({"deployment": null}),
    })
}
