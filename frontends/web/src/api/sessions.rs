//! Implements the HTTP endpoints that start, list, show, signal, control and delete sessions, and return their results.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use rekindle_console::apps::random_id;
use rekindle_console::sessions::tree::Tree;
use rekindle_console::sessions::{timeline, views};
use rekindle_proto::status::INPUT_MISMATCH;
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::body::{Body, PayloadBody};
use super::error::{ApiError, Reply};
use super::events;
use super::extract::{Caller, Parameters, Segments};

pub(super) const DEFAULT_WAIT_MS: u64 = 30_000;
pub(super) const IDEMPOTENCY_KEY: &str = "idempotency-key";

#[derive(Deserialize)]
#[serde(untagged, expecting = "a version, or an object with a version for each role")]
enum Version {
    OfApp(String),
    ByRole(HashMap<String, String>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start<'a> {
    id: Option<String>,
    #[serde(borrow)]
    input: Option<&'a RawValue>,
    input_content_type: Option<String>,
    timeout_ms: Option<u64>,
    delay_ms: Option<u64>,
    key: Option<String>,
    priority: Option<i32>,
    version: Option<Version>,
    debounce_ms: Option<u64>,
    labels: Option<BTreeMap<String, String>>,
    sizes: Option<BTreeMap<String, u32>>,
    #[serde(borrow)]
    signal: Option<StartSignal<'a>>,
    reuse: Option<Reuse>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartSignal<'a> {
    name: String,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    payload_content_type: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Reuse {
    Finished,
    Existing,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Wait {
    wait: bool,
    wait_ms: Option<u64>,
    or_paused: bool,
}

impl Wait {
    fn request(&self, id: &str) -> v1::AppWaitRequest {
        v1::AppWaitRequest { id: id.to_owned(), or_paused: self.or_paused, details: true }
    }

    /// Waits for the session to finish. After the wait timeout, returns its current state instead.
    async fn session(&self, client: &Client, id: &str) -> Result<v1::AppSession, ApiError> {
        let limit = Duration::from_millis(self.wait_ms.unwrap_or(DEFAULT_WAIT_MS));
        Ok(match tokio::time::timeout(limit, client.wait_app_session(self.request(id))).await {
            Ok(session) => session?,
            Err(_) => client.get_app_session(id).await?,
        })
    }
}

fn wait_status(session: &v1::AppSession) -> StatusCode {
    if session.finished_ms > 0 { StatusCode::OK } else { StatusCode::ACCEPTED }
}

pub(super) async fn start(
    Caller(client): Caller,
    Segments(app): Segments<String>,
    Parameters(wait): Parameters<Wait>,
    headers: HeaderMap,
    body: PayloadBody,
) -> Reply {
    #[derive(Serialize)]
    struct Started<'a> {
        created: bool,
        #[serde(flatten)]
        session: views::Session<'a>,
    }
    let start: Start<'_> = body.parse()?;
    let id = start.id.unwrap_or_else(random_id);
    let (signal, signal_payload) = match start.signal {
        Some(it) if it.name.is_empty() => return Err(ApiError::invalid("the signal needs a name")),
        Some(it) => (it.name, body.payload(it.payload, it.payload_content_type)?),
        None => (String::new(), None),
    };
    let request = v1::AppStartRequest {
        signal,
        signal_payload,
        reuse_finished: matches!(start.reuse, Some(Reuse::Finished)),
        reuse_existing: matches!(start.reuse, Some(Reuse::Existing)),
        request_id: request_id(&headers, "start", &id),
        app: app.clone(),
        id: id.clone(),
        input: body.payload(start.input, start.input_content_type)?,
        timeout_ms: start.timeout_ms.unwrap_or(0),
        delay_ms: start.delay_ms.unwrap_or(0),
        sizes: start.sizes.into_iter().flatten().collect(),
        traceparent: header_text(&headers, "traceparent"),
        tracestate: header_text(&headers, "tracestate"),
        key: start.key.unwrap_or_default(),
        priority: start.priority.unwrap_or(0),
        versions: match start.version {
            Some(Version::OfApp(version)) => [(String::new(), version)].into(),
            Some(Version::ByRole(versions)) => versions,
            None => HashMap::new(),
        },
        debounce_ms: start.debounce_ms.unwrap_or(0),
        labels: start.labels.into_iter().flatten().collect(),
        ..v1::AppStartRequest::default()
    };
    drop(body);
    let v1::AppStartReply { created, debounced_id, .. } = match client.start_app_session(request).await {
        Err(ClientError::Refused { reason, message, .. }) if reason == INPUT_MISMATCH => {
            return Ok(conflict(&client, &id, &message).await);
        }
        reply => reply?,
    };
    let id = if debounced_id.is_empty() { id } else { debounced_id };
    if wait.wait || wait.wait_ms.is_some() {
        let session = wait.session(&client, &id).await?;
        let started = Started { created, session: views::Session::of(&session) };
        return Ok((wait_status(&session), Json(started)).into_response());
    }
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(json!({"id": id, "app": app, "created": created}))).into_response())
}

/// The error for a start whose id belongs to a session with another input. It has that session, if the caller may read it.
async fn conflict(client: &Client, id: &str, message: &str) -> Response {
    #[derive(Serialize)]
    struct Conflict<'a> {
        #[serde(flatten)]
        error: ApiError,
        session: Option<views::Session<'a>>,
    }
    let session = client.get_app_session(id).await.ok();
    let error = ApiError::new(StatusCode::CONFLICT, INPUT_MISMATCH, message);
    (error.status, Json(Conflict { error, session: session.as_ref().map(views::Session::of) })).into_response()
}

pub(super) async fn show(Caller(client): Caller, Segments(id): Segments<String>) -> Reply {
    let session = client.get_app_session(&id).await?;
    Ok(Json(views::Session::of(&session)).into_response())
}

pub(super) async fn timeline(Caller(client): Caller, Segments(id): Segments<String>) -> Reply {
    Ok(Json(timeline::view(&client.app_session_timeline(&id).await?)).into_response())
}

pub(super) async fn tree(Caller(client): Caller, Segments(id): Segments<String>) -> Reply {
    let found = client.find_session(&id, false).await?;
    let Some(v1::found_session::Kind::App(summary)) = found.kind else {
        return Err(ApiError::invalid("the cluster's leader is of an earlier release, and cannot show this session"));
    };
    let root = v1::AppSession { generation: found.generation, ..*summary };
    Ok(Json(Tree::read(&client, &root).await?.json()).into_response())
}

pub(super) async fn result(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    Parameters(wait): Parameters<Wait>,
    headers: HeaderMap,
) -> Reply {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("text/event-stream")) {
        // Report an unknown session or a bad token as an HTTP status, before the event stream starts.
        client.get_app_session(&id).await?;
        return Ok(events::result(client, wait.request(&id)));
    }
    let session = wait.session(&client, &id).await?;
    Ok((wait_status(&session), Json(views::Session::of(&session))).into_response())
}

pub(super) async fn list(Caller(client): Caller, Parameters(parameters): Parameters<Vec<(String, String)>>) -> Reply {
    let mut request = v1::AppListRequest::default();
    for (name, value) in parameters {
        let invalid = |expected: &str| ApiError::invalid(&format!("`{name}` must be {expected}, but is `{value}`"));
        match name.as_str() {
            "app" => request.app = value,
            "search" => request.search = value,
            "version" => request.version = value,
            "page_token" => request.page_token = value,
            "since_ms" => request.since_ms = value.parse().map_err(|_| invalid("a number"))?,
            "until_ms" => request.until_ms = value.parse::<u64>().map_err(|_| invalid("a number"))?.max(1),
            "ended_since_ms" => request.ended_since_ms = value.parse::<u64>().map_err(|_| invalid("a number"))?.max(1),
            "ended_until_ms" => request.ended_until_ms = value.parse::<u64>().map_err(|_| invalid("a number"))?.max(1),
            "limit" => request.limit = value.parse().map_err(|_| invalid("a number"))?,
            "stranded" => request.stranded = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "retrying" => request.retrying = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "awaits_worker" => request.awaits_worker = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "orphaned" => request.orphaned = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "roots" => request.roots = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "own_labels" => request.own_labels = value.parse().map_err(|_| invalid("`true` or `false`"))?,
            "status" => {
                for status in value.split(',') {
                    request.push_status(views::parse_status(status).map_err(|error| ApiError::invalid(&error))?);
                }
            }
            "label" => {
                let (key, text) = value.split_once('=').ok_or_else(|| invalid("NAME=VALUE"))?;
                request.labels.insert(key.to_owned(), text.to_owned());
            }
            _ => {
                let known = "app, status, label, search, since_ms, until_ms, ended_since_ms, ended_until_ms, limit, \
                             page_token, stranded, awaits_worker, retrying, orphaned, version, roots, own_labels";
                return Err(ApiError::invalid(&format!("unknown parameter `{name}`, expected one of {known}")));
            }
        }
    }
    let page = client.list_app_sessions(request).await?;
    let sessions: Vec<_> = page.sessions.iter().map(views::Summary::of).collect();
    let next = Some(&page.next_page_token).filter(|token| !token.is_empty());
    Ok(Json(json!({"sessions": sessions, "next_page_token": next})).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Signal<'a> {
    role: String,
    label: String,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    payload_content_type: Option<String>,
    question: Option<u64>,
}

pub(super) async fn signal(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    headers: HeaderMap,
    body: PayloadBody,
) -> Reply {
    let signal: Signal<'_> = body.parse()?;
    // The cluster caches rejections by request id too. Look the session up first and include its start time in the id, so that a key is not
    // used up by a session that has yet to start, or by an earlier one with the same id.
    let mut started_ms = 0;
    if headers.contains_key(IDEMPOTENCY_KEY) {
        started_ms = client.watch_app_session(&id).await?.try_next().await?.map_or(0, |session| session.started_ms);
    }
    let request = v1::AppSignalRequest {
        request_id: request_id(&headers, &format!("signal {started_ms}"), &id),
        id,
        role: signal.role,
        label: signal.label,
        payload: body.payload(signal.payload, signal.payload_content_type)?,
        question: signal.question.unwrap_or(0),
    };
    client.signal_app_session(request).await?;
    Ok(no_content())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Control {
    force: Option<bool>,
    reason: Option<String>,
    #[serde(default)]
    rollback: bool,
    #[serde(default)]
    accept_changes: bool,
    #[serde(default)]
    undone: Vec<String>,
    #[serde(default)]
    keep: Vec<String>,
    #[serde(default)]
    ask_again: Vec<String>,
    #[serde(default)]
    confirm: Vec<String>,
    #[serde(default)]
    undo: Vec<String>,
    sizes: Option<BTreeMap<String, u32>>,
}

pub(super) async fn control(
    Caller(client): Caller,
    Segments((id, name)): Segments<(String, String)>,
    headers: HeaderMap,
    Body(control): Body<Control>,
) -> Reply {
    let action = match name.as_str() {
        "cancel" => AppAction::Cancel,
        "terminate" => AppAction::Terminate,
        "pause" => AppAction::Pause,
        "resume"
            if [&control.keep, &control.undo, &control.ask_again, &control.confirm].iter().all(|it| it.is_empty()) =>
        {
            AppAction::Resume
        }
        "resume" => AppAction::ResumeRepair,
        "resize" => AppAction::Resize,
        "upgrade" => AppAction::Upgrade,
        _ => return Err(ApiError::unknown_route()),
    };
    let (request_id, reason) = (request_id(&headers, &name, &id), control.reason.unwrap_or_default());
    let sizes = control.sizes.into_iter().flatten().collect();
    let (action, rollback, force) = (action.into(), control.rollback, control.force == Some(true));
    let Control { accept_changes, undone, keep, ask_again, confirm, undo, .. } = control;
    let request = v1::AppControlRequest {
        request_id,
        id,
        action,
        reason,
        sizes,
        rollback,
        force,
        accept_changes,
        undone,
        keep,
        ask_again,
        confirm,
        undo,
    };
    let reply = client.control_app_session(request).await?;
    Ok(with_findings(no_content(), &reply.unchecked, &reply.warning))
}

/// Adds headers with the reason, if any, why a session was upgraded without a trial replay, and with the trial's warning.
pub(super) fn with_findings(mut response: Response, unchecked: &str, warning: &str) -> Response {
    for (name, text) in [("rekindle-unchecked", unchecked), ("rekindle-warning", warning)] {
        let printable = text.replace(|it: char| !it.is_ascii_graphic(), " ");
        if let Some(value) = header::HeaderValue::from_str(&printable).ok().filter(|value| !value.is_empty()) {
            response.headers_mut().insert(name, value);
        }
    }
    response
}

pub(super) async fn delete(Caller(client): Caller, Segments(id): Segments<String>, headers: HeaderMap) -> Reply {
    let (request_id, action) = (request_id(&headers, "delete", &id), AppAction::Delete.into());
    client.control_app_session(v1::AppControlRequest { request_id, id, action, ..Default::default() }).await?;
    Ok(no_content())
}

/// The values of a header as one list.
fn header_text(headers: &HeaderMap, name: &str) -> String {
    headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect::<Vec<_>>().join(",")
}

fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// The same id for each request with the same `Idempotency-Key`, so that the cluster applies only one. Empty without that header.
pub(super) fn request_id(headers: &HeaderMap, operation: &str, session: &str) -> Vec<u8> {
    let Some(key) = headers.get(IDEMPOTENCY_KEY) else { return Vec::new() };
    blake3::hash(&[operation.as_bytes(), session.as_bytes(), key.as_bytes()].join(&0_u8)).as_bytes()[..16].to_vec()
}
