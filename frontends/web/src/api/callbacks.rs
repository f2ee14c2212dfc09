//! Serves the URLs of callbacks: a GET shows a confirmation page, and a POST delivers its body to the waiting session. The URL is the
//! credential, so a request may come from any site and user. Only a POST changes anything.

mod forms;
mod links;
mod page;
mod schema;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use rekindle_files::decode_text;
use rekindle_model::interactions::expectations::DELIVERY;
use rekindle_model::values::payload::JSON;
use rekindle_proto::v1;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::{ApiError, Reply};
use super::extract::Segments;
use crate::Site;

/// The limit is small, because a callback's body is read before its token is checked.
const MAX_BODY_BYTES: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The confirmation page.
pub(super) async fn show(
    State(site): State<Arc<Site>>,
    Segments((id, token)): Segments<(String, String)>,
    headers: HeaderMap,
) -> Response {
    let accepted = headers.get(header::ACCEPT).and_then(|kinds| kinds.to_str().ok()).unwrap_or_default();
    match inspect(&site, &id, &token).await {
        Ok(info) if info.used => page::answered(true),
        Ok(info) => page::question(&form_of(&info)),
        Err(error) if accepted.contains("text/html") => page::refusal(&error),
        Err(error) => error.into_response(),
    }
}

pub(super) async fn deliver(
    State(site): State<Arc<Site>>,
    Segments((id, token)): Segments<(String, String)>,
    request: Request,
) -> Reply {
    let (head, body) = request.into_parts();
    let body = axum::body::to_bytes(body, MAX_BODY_BYTES);
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "INVALID", "the body did not arrive within 30 seconds");
    let large = |_| ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "LIMIT", "the body is incomplete or exceeds 1 MiB");
    let body = tokio::time::timeout(BODY_TIMEOUT, body).await.map_err(late)?.map_err(large)?;
    let outcome = forward(&site, (id, token), &head, &body).await;
    let is_navigation = head.headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate");
    if is_navigation || is_from_page(&head) {
        return Ok(outcome.map_or_else(|error| page::refusal(&error), |(_, reply)| page::answered(reply.duplicate)));
    }
    let status = match outcome? {
        (info, _) if !info.web => StatusCode::NO_CONTENT,
        (_, reply) if reply.buffered => StatusCode::ACCEPTED,
        // Some senders retry after any other status.
        _ => StatusCode::OK,
    };
    Ok(status.into_response())
}

fn is_from_page(head: &Parts) -> bool {
    head.uri.query() == Some(page::QUERY)
}

fn form_of(info: &v1::AppCallbackInfo) -> Value {
    serde_json::from_str(&info.form).unwrap_or_default()
}

async fn inspect(site: &Site, id: &str, token: &str) -> Result<v1::AppCallbackInfo, ApiError> {
    match site.callbacks.inspect_app_callback(id, token).await {
        Ok(info) if !info.used && !info.awaited && links::answers(&form_of(&info)).is_some() => {
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", "the question has not been asked yet"))
        }
        info => Ok(info?),
    }
}

async fn forward(
    site: &Site,
    (id, token): (String, String),
    head: &Parts,
    body: &Bytes,
) -> Result<(v1::AppCallbackInfo, v1::AppSignalReply), ApiError> {
    let info = inspect(site, &id, &token).await?;
    if info.used {
        return Ok((info, v1::AppSignalReply { buffered: false, duplicate: true }));
    }
    let form = form_of(&info);
    let payload = match links::answers(&form) {
        Some(answers) => answer(head, body, answers).map_err(|why| ApiError::invalid(&why))?,
        None => delivery(head, body, &form["schema"], &info)?,
    };
    let request = v1::AppCallbackRequest { request_id: Vec::new(), id, token, payload: Some(payload) };
    Ok((info, site.callbacks.use_app_callback(request).await?))
}

/// No role judges the answer to a link, so it is checked here.
fn answer(head: &Parts, body: &Bytes, answers: &[Value]) -> Result<v1::Payload, String> {
    let data = match forms::fields(content_type(head), body).filter(|_| is_from_page(head)) {
        Some(fields) => links::from_fields(fields?, answers).to_string().into(),
        None => Bytes::from(decode_text(body.to_vec()).map_err(|error| format!("invalid body: {error}"))?),
    };
    links::check(&serde_json::from_slice(&data).unwrap_or_default(), answers)?;
    Ok(v1::Payload { content_type: JSON.to_owned(), data })
}

fn content_type(head: &Parts) -> &str {
    head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default()
}

fn delivery(head: &Parts, body: &Bytes, schema: &Value, info: &v1::AppCallbackInfo) -> Result<v1::Payload, ApiError> {
    let payload =
        value(head, body, schema, info.web).map_err(|why| ApiError::invalid(&format!("invalid body: {why}")))?;
    // A waiting role is the better judge, because its decoder may accept more than the schema says.
    let needs_check = if info.web { !info.awaited } else { is_from_page(head) };
    if needs_check && [JSON, ""].contains(&payload.content_type.as_str()) {
        let value = serde_json::from_slice(&payload.data).unwrap_or_default();
        schema::check(&value, schema, "the body").map_err(|why| ApiError::invalid(&why))?;
    }
    Ok(if info.web { envelope(&payload, head, body) } else { payload })
}

/// The sender cannot choose the content type, because an SDK's native formats can name classes to instantiate.
fn value(head: &Parts, body: &Bytes, schema: &Value, is_web: bool) -> Result<v1::Payload, String> {
    let declared = content_type(head);
    let as_json = |text: String| v1::Payload { content_type: JSON.to_owned(), data: text.into() };
    if body.is_empty() {
        return Ok(v1::Payload::default());
    }
    let text = decode_text(body.to_vec()).map_err(|error| error.to_string());
    // JSON comes first, because `curl --data` declares it as a form.
    let json = text.as_deref().map_err(String::clone);
    match json.and_then(|text| serde_json::from_str::<&RawValue>(text).map_err(|error| error.to_string())) {
        Ok(json) => return Ok(as_json(json.get().to_owned())),
        Err(error) if declared.starts_with(JSON) => return Err(error),
        Err(_) => {}
    }
    let takes_forms = is_from_page(head) || schema::kind(schema).map_or(is_web, |kind| kind != "string");
    if takes_forms && let Some(fields) = forms::fields(declared, body) {
        return Ok(as_json(schema::from_fields(fields?, schema).to_string()));
    }
    Ok(match text.or_else(|_| String::from_utf8(body.to_vec())) {
        Ok(text) => as_json(json!(text).to_string()),
        Err(_) => v1::Payload { content_type: "application/octet-stream".to_owned(), data: body.clone() },
    })
}

/// Cookies are left out: a browser adds those of other applications on this host.
fn envelope(value: &v1::Payload, head: &Parts, body: &[u8]) -> v1::Payload {
    let joined = |name| {
        let values: Vec<_> =
            head.headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes())).collect();
        values.join(", ")
    };
    let names = head.headers.keys().filter(|name| **name != header::COOKIE);
    let headers: BTreeMap<_, _> = names.map(|name| (name.as_str(), joined(name))).collect();
    let about =
        json!({"content_type": value.content_type, "headers": headers, "query": head.uri.query().unwrap_or_default()});
    let line = if value.content_type == JSON {
        String::from_utf8_lossy(&value.data).replace('\n', " ")
    } else {
        String::new()
    };
    v1::Payload {
        content_type: DELIVERY.to_owned(),
        data: [format!("{line}\n{about}\n").as_bytes(), body].concat().into(),
    }
}
