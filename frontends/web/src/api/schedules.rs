//! Implements the HTTP endpoints that set, list, show, control and delete schedules.

use std::collections::HashMap;

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use rekindle_console::sessions::payload;
use rekindle_console::sessions::schedules::View;
use rekindle_proto::v1::{self, ScheduleAction};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::body::Body;
use super::error::{ApiError, Reply};
use super::extract::{Caller, Parameters, Segments};
use super::sessions::request_id;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Definition {
    cron: String,
    timezone: Option<String>,
    input: Option<Box<RawValue>>,
    input_content_type: Option<String>,
    labels: Option<HashMap<String, String>>,
    key: Option<String>,
    overlap: Option<Overlap>,
    max_late_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Overlap {
    Skip,
    Allow,
}

pub(super) async fn set(
    Caller(client): Caller,
    Segments((app, name)): Segments<(String, String)>,
    Body(definition): Body<Definition>,
) -> Reply {
    #[derive(Serialize)]
    struct Stored<'a> {
        #[serde(flatten)]
        schedule: View<'a>,
        warnings: Vec<String>,
    }
    let input = payload::from_json(definition.input.as_deref(), definition.input_content_type);
    let request = v1::SetScheduleRequest {
        request_id: Vec::new(),
        app,
        name,
        cron: definition.cron,
        timezone: definition.timezone.unwrap_or_default(),
        input: input.map_err(|error| ApiError::invalid(&error.to_string()))?,
        labels: definition.labels.unwrap_or_default(),
        key: definition.key.unwrap_or_default(),
        allows_overlap: matches!(definition.overlap, Some(Overlap::Allow)),
        max_late_ms: definition.max_late_ms,
    };
    let v1::SetScheduleReply { schedule, created, warnings } = client.set_schedule(request).await?;
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(Stored { schedule: View::of(&schedule.unwrap_or_default()), warnings })).into_response())
}

pub(super) async fn list(
    Caller(client): Caller,
    Segments(app): Segments<String>,
    Parameters(parameters): Parameters<Vec<(String, String)>>,
) -> Reply {
    #[derive(Serialize)]
    struct Page<'a> {
        schedules: Vec<View<'a>>,
        next_page_token: Option<String>,
    }
    let mut request = v1::ListSchedulesRequest { app, ..Default::default() };
    for (name, value) in parameters {
        let invalid = |expected: &str| ApiError::invalid(&format!("`{name}` must be {expected}, but is `{value}`"));
        match name.as_str() {
            "name" => request.name = value,
            "page_token" => request.page_token = value,
            "limit" => request.limit = value.parse().map_err(|_| invalid("a number"))?,
            "label" => {
                let (key, text) = value.split_once('=').ok_or_else(|| invalid("NAME=VALUE"))?;
                request.labels.insert(key.to_owned(), text.to_owned());
            }
            _ => {
                let known = "name, label, limit, page_token";
                return Err(ApiError::invalid(&format!("unknown parameter `{name}`, expected one of {known}")));
            }
        }
    }
    let page = client.list_schedules(request).await?;
    let next_page_token = Some(page.next_page_token).filter(|token| !token.is_empty());
    Ok(Json(Page { schedules: page.schedules.iter().map(View::of).collect(), next_page_token }).into_response())
}

pub(super) async fn show(Caller(client): Caller, Segments((app, name)): Segments<(String, String)>) -> Reply {
    let page = client.list_schedules(v1::ListSchedulesRequest { app, name, ..Default::default() }).await?;
    Ok(Json(View::of(page.schedules.first().ok_or_else(unknown_schedule)?)).into_response())
}

pub(super) async fn delete(Caller(client): Caller, Segments((app, schedule)): Segments<(String, String)>) -> Reply {
    let request = v1::AppScheduleRequest { app, schedule, action: ScheduleAction::Delete.into(), ..Default::default() };
    let is_deleted = client.control_schedule(request).await?.deleted;
    if is_deleted { Ok(StatusCode::NO_CONTENT.into_response()) } else { Err(unknown_schedule()) }
}

fn unknown_schedule() -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, "UNKNOWN_SCHEDULE", "the app has no schedule of this name")
}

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
