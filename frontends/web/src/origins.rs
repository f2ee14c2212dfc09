//! Implements CORS, so that web pages of permitted origins can read sessions' streams and outputs. They need a token like any other client.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::guard::FETCH_SITE_HEADER;

/// Returns an origin as browsers send it.
pub fn parse_origin(text: &str) -> Result<String, String> {
    let origin = text.trim_end_matches('/').to_ascii_lowercase();
    let is_host =
        |host: &str| !host.is_empty() && host.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._:[]".contains(&it));
    let default_port = match origin.split_once("://") {
        Some(("http", host)) if is_host(host) => ":80",
        Some(("https", host)) if is_host(host) => ":443",
        _ => return Err("expected an origin such as https://app.example.org, without a path or a wildcard".to_owned()),
    };
    Ok(origin.strip_suffix(default_port).unwrap_or(&origin).to_owned())
}

pub(super) async fn share(State(origins): State<Arc<Vec<String>>>, mut request: Request, next: Next) -> Response {
    let Some(origin) = permitted(&origins, &request) else { return next.run(request).await };
    let mut response = if request.method() == Method::OPTIONS {
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "GET"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, last-event-id, cache-control"),
            (header::ACCESS_CONTROL_MAX_AGE, "600"),
        ];
        (StatusCode::NO_CONTENT, headers).into_response()
    } else {
        // The guard then checks only the host name.
        request.headers_mut().remove(header::ORIGIN);
        request.headers_mut().remove(FETCH_SITE_HEADER);
        next.run(request).await
    };
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.headers_mut().append(header::VARY, HeaderValue::from_static("origin"));
    response
}

fn permitted(origins: &[String], request: &Request) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    let (_, feed) = request.uri().path().strip_prefix("/api/v1/sessions/")?.split_once('/')?;
    let is_read = ["stream", "outputs"].contains(&feed) && [Method::GET, Method::OPTIONS].contains(request.method());
    (is_read && origins.iter().any(|named| named.as_bytes() == origin.as_bytes())).then(|| origin.clone())
}
