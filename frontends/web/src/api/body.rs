//! Reads the JSON body of a request within its size limit, and takes payloads from it without a copy.

use std::time::Duration;

use axum::body::{BodyDataStream, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::{StatusCode, header};
use bytes::Bytes;
use futures::StreamExt;
use rekindle_console::sessions::payload::{self, syntax_error};
use rekindle_files::decode_text;
use rekindle_proto::v1;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::error::ApiError;

/// A payload of 256 MiB in base64, and the rest of its request.
const MAX_BODY_BYTES: usize = 344 << 20;
/// The limit of a body without its payloads. Parsing its lists and maps can take thirty times as much memory.
const MAX_FIELD_BYTES: usize = 1 << 20;
const SMALL_BODY_BYTES: usize = 6 << 20;
/// The body, a payload that is decoded from base64, and the message for the leader.
const BUFFERS_PER_BODY: usize = 3;
/// The buffer for a large body of unknown length grows by this factor, so that little is copied.
const GROWTH_FACTOR: usize = 8;
const BODY_TIMEOUT: Duration = Duration::from_mins(5);
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// A JSON object without payloads, whatever the request's content type is. No body counts as `{}`.
pub(super) struct Body<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let bytes = receive(request, MAX_FIELD_BYTES).await?;
        parse(&bytes).map(Body)
    }
}

/// Like [`Body`], for an object that may have large payloads.
pub(super) struct PayloadBody(Bytes);

impl<S: Send + Sync> FromRequest<S> for PayloadBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let bytes = receive(request, MAX_BODY_BYTES).await?;
        if bytes.len() > MAX_FIELD_BYTES && bytes.len() - parse::<Payloads<'_>>(&bytes)?.len() > MAX_FIELD_BYTES {
            return Err(too_large(&format!("the body exceeds {} MiB without its payloads", MAX_FIELD_BYTES >> 20)));
        }
        Ok(PayloadBody(bytes))
    }
}

impl PayloadBody {
    pub(super) fn parse<'a, T: Deserialize<'a>>(&'a self) -> Result<T, ApiError> {
        parse(&self.0)
    }

    /// `json` must come from [`PayloadBody::parse`]. A JSON payload shares the body's memory.
    pub(super) fn payload(
        &self,
        json: Option<&RawValue>,
        content_type: Option<String>,
    ) -> Result<Option<v1::Payload>, ApiError> {
        payload::from_json_with(json, content_type, |text| self.0.slice_ref(text.as_bytes()))
            .map_err(|error| ApiError::invalid(&error.to_string()))
    }
}

/// The payloads of any route.
#[derive(Deserialize)]
struct Payloads<'a> {
    #[serde(borrow)]
    input: Option<&'a RawValue>,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
    #[serde(borrow)]
    signal: Option<Box<Payloads<'a>>>,
}

impl Payloads<'_> {
    fn len(&self) -> usize {
        let own: usize = self.input.iter().chain(&self.payload).map(|json| json.get().len()).sum();
        own + self.signal.as_ref().map_or(0, |signal| signal.len())
    }
}

fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, ApiError> {
    let json: &[u8] = if bytes.is_empty() { b"{}" } else { bytes.trim_ascii_start() };
    // serde would also read a struct from an array.
    if !json.starts_with(b"{") {
        return Err(ApiError::invalid("the body must be a JSON object"));
    }
    serde_json::from_slice(json).map_err(|error| {
        // An excerpt may need a copy of the body.
        let is_small = json.len() <= MAX_FIELD_BYTES;
        let cause = if is_small { syntax_error(&String::from_utf8_lossy(json), &error) } else { error.to_string() };
        ApiError::invalid(&format!("invalid body: {cause}"))
    })
}

fn too_large(message: &str) -> ApiError {
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "LIMIT", message)
}

async fn receive(request: Request, limit: usize) -> Result<Bytes, ApiError> {
    let awaits_consent = request.headers().contains_key(header::EXPECT);
    let declared = usize::try_from(HttpBody::size_hint(request.body()).lower()).unwrap_or(usize::MAX);
    let mut chunks = request.into_body().into_data_stream();
    if declared > limit && awaits_consent {
        return Err(over_limit(limit));
    }
    let late = |_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "INVALID", "the body did not arrive within 5 minutes");
    let outcome = timeout(BODY_TIMEOUT, read(&mut chunks, declared, limit)).await.map_err(late)?;
    if outcome.is_err() {
        // Many clients read the reply only after they have sent everything, and would see a reset connection instead.
        let discard = async { while let Some(Ok(_)) = chunks.next().await {} };
        let _ = timeout(DISCARD_TIMEOUT, discard).await;
    }
    outcome
}

fn over_limit(limit: usize) -> ApiError {
    let hint = if limit == MAX_BODY_BYTES { "; a payload has at most 256 MiB" } else { "" };
    too_large(&format!("the body exceeds {} MiB{hint}", limit >> 20))
}

/// The cluster checks the token only afterwards, so the number of concurrent large bodies is limited.
async fn read(chunks: &mut BodyDataStream, declared: usize, limit: usize) -> Result<Bytes, ApiError> {
    static LARGE_BODIES: Semaphore = Semaphore::const_new(2);
    let mut bytes = Vec::new();
    let mut turn = None;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ApiError::invalid(&format!("cannot read the body: {error}")))?;
        let length = bytes.len() + chunk.len();
        if length.max(declared) > limit {
            return Err(over_limit(limit));
        }
        if length > SMALL_BODY_BYTES && turn.is_none() {
            turn = Some(LARGE_BODIES.acquire().await);
        }
        if turn.is_some() && bytes.capacity() < length.max(declared) {
            let capacity = if declared >= length { declared } else { limit.min(length * GROWTH_FACTOR) };
            reserve(&mut bytes, capacity)?;
        }
        bytes.extend_from_slice(&chunk);
    }
    let text = decode_text(bytes).map_err(|error| ApiError::invalid(&format!("invalid body: {error}")))?;
    Ok(text.into())
}

fn reserve(bytes: &mut Vec<u8>, capacity: usize) -> Result<(), ApiError> {
    let is_possible = rekindle_os::heap::can_allocate(BUFFERS_PER_BODY * capacity);
    if is_possible && bytes.try_reserve_exact(capacity - bytes.len()).is_ok() {
        return Ok(());
    }
    Err(too_large("the node has no memory for a body of this size; send less, or raise the node's memory limit"))
}
