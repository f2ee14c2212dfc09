//! Streams a session's outputs, logs and result as server-sent events. Each stream closes with an `end` or `error` event, so that a client
//! can tell its end from a lost connection.

use axum::http::HeaderMap;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use rekindle_console::sessions::views;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, Feed};
use serde::{Deserialize, Serialize};

use super::error::{ApiError, Reply};
use super::extract::{Caller, Parameters, Segments};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Position {
    role: String,
    after: u64,
    follow: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct StreamPosition {
    role: String,
    after: u64,
    follow: Option<bool>,
    children: bool,
}

impl Position {
    /// A client that reconnects repeats its URL, so the header overrides the parameter.
    fn after(&self, headers: &HeaderMap) -> Result<u64, ApiError> {
        let Some(last) = headers.get("last-event-id").filter(|last| !last.is_empty()) else { return Ok(self.after) };
        let number = last.to_str().ok().and_then(|last| last.parse().ok());
        number.ok_or_else(|| ApiError::invalid("Last-Event-ID must be the id of an earlier event"))
    }
}

pub(super) async fn outputs(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(position): Parameters<Position>,
    headers: HeaderMap,
) -> Reply {
    let (after, follow, role) = (position.after(&headers)?, position.follow.unwrap_or(true), position.role);
    let outputs = client.app_outputs(v1::AppOutputsRequest { id, role: role.clone(), after, follow }).await?;
    Ok(respond(outputs.map_ok(move |it| event("output", &views::output(&role, &it)).id(it.number.to_string())).boxed()))
}

pub(super) async fn stream(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(StreamPosition { role, after, follow, children }): Parameters<StreamPosition>,
    headers: HeaderMap,
) -> Reply {
    let position = Position { role, after, follow };
    if position.follow == Some(false) {
        return Err(ApiError::invalid("a stream always follows its session"));
    }
    let after = position.after(&headers)?;
    let events = client.app_stream(v1::AppStreamRequest { id, role: position.role, after, children }).await?;
    Ok(respond(events.map_ok(|it| event("stream", &views::stream_event(&it)).id(it.cursor.to_string())).boxed()))
}

pub(super) async fn logs(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(position): Parameters<Position>,
    headers: HeaderMap,
) -> Reply {
    let (after, follow, role) = (position.after(&headers)?, position.follow.unwrap_or(true), position.role);
    let lines = client.app_logs(v1::AppLogsRequest { id, after, follow }).await?;
    let lines = lines.try_filter(move |line| std::future::ready(role.is_empty() || line.role == role));
    Ok(respond(lines.map_ok(|it| event("log", &views::log_line(&it)).id(it.number.to_string())).boxed()))
}

/// One `result` event with the session, when the wait ends.
pub(super) fn result(client: Client, request: v1::AppWaitRequest) -> Response {
    let result = async move {
        let session = client.wait_app_session(request).await?;
        Ok::<_, ClientError>(event("result", &views::Session::of(&session)))
    };
    respond(stream::once(result).boxed())
}

fn event(name: &str, data: &impl Serialize) -> Event {
    // The views have string keys only, so they always serialize.
    Event::default().event(name).data(serde_json::to_string(data).unwrap_or_default())
}

fn respond(events: Feed<Event>) -> Response {
    let events = stream::unfold(Some(events), |events| async move {
        let mut events = events?;
        Some(match events.next().await {
            Some(Ok(next)) => (next, Some(events)),
            Some(Err(error)) => (event("error", &ApiError::from(error)), None),
            None => (Event::default().event("end").data("{}"), None),
        })
    });
    // The comment makes proxies and clients see the response before the first event.
    let events = stream::iter([Event::default().comment("open")]).chain(events);
    let events: BoxStream<'static, Result<Event, std::convert::Infallible>> = events.map(Ok).boxed();
    // Without the header, nginx holds events back until its buffer is full.
    ([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::default())).into_response()
}
