//! Pausing, resuming, triggering and backfilling schedules.

use axum::Json;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use rekindle_proto::v1::{self, ScheduleAction};
use serde::Deserialize;
use serde_json::json;

use super::body::Body;
use super::error::{ApiError, Reply};
use super::extract::{Caller, Segments};
use super::sessions::request_id;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Range {
    from_ms: Option<u64>,
    to_ms: Option<u64>,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn control(
    Caller(client): Caller,
    Segments((app, schedule, name)): Segments<(String, String, String)>,
    headers: HeaderMap,
    Body(Range { from_ms, to_ms, dry_run }): Body<Range>,
) -> Reply {
    let action = match name.as_str() {
        "pause" => ScheduleAction::Pause,
        "resume" => ScheduleAction::Resume,
        "trigger" => ScheduleAction::Trigger,
        "backfill" if from_ms.is_none() => return Err(ApiError::invalid("a backfill needs `from_ms`")),
        "backfill" => ScheduleAction::Backfill,
        _ => return Err(ApiError::unknown_route()),
    };
    let request_id = request_id(&headers, &name, &format!("{app}:{schedule}"));
    let (from_ms, to_ms) = (from_ms.unwrap_or(0), to_ms.unwrap_or(u64::MAX));
    let request = v1::AppScheduleRequest { request_id, app, schedule, action: action.into(), from_ms, to_ms, dry_run };
    let reply = client.control_schedule(request).await?;
    let sessions: Vec<_> = reply.sessions.iter().map(|it| json!({"id": it.id, "created": it.created})).collect();
    Ok(Json(json!({"sessions": sessions, "next_ms": Some(reply.next_ms).filter(|ms| *ms > 0)})).into_response())
}
