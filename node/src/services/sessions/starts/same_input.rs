//! Refuses a start whose id belongs to a session with another input, because that session's result is not the one that the caller expects.

use std::collections::BTreeMap;

use rekindle_model::ids::SessionId;
use rekindle_model::reply::{Refusal, Rejection};
use rekindle_model::values::blobs::Reference;
use rekindle_model::values::payload::{Payload, is_json};
use rekindle_proto::status::{INPUT_MISMATCH, RequestError, SESSION_ERASED};
use serde_json::value::RawValue;

use crate::access::authorization::Caller;
use crate::leader::blobs::values;
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::runtime::threads::run_blocking_if_large;

/// Deeper values are compared as text. Each level parses its text once more.
const MAX_DEPTH: usize = 32;

/// Fails if the session with this id has another input. The input of an erased session is not known.
pub(crate) async fn check(
    cluster: &ClusterHandle,
    caller: &Caller,
    id: &SessionId,
    given: &Payload,
) -> Result<(), RequestError> {
    let mut known = match lookup::find(cluster, id, None).await {
        Ok(Found::Unfinished(session, _)) => session.past.input.clone(),
        Ok(Found::Finished(record)) => record.1.input.clone(),
        Err(
            RequestError::Unfit { reason: SESSION_ERASED, .. }
            | RequestError::Rejected(Rejection::Refused(Refusal::UnknownSession(_))),
        ) => return Ok(()),
        Err(error) => return Err(error),
    };
    // A comparison would let the caller test guesses.
    let problem = if caller.access()?.hides_values && given.size() > 0 {
        "exists, and this token may not compare its input"
    } else {
        if let Some(reference) = Reference::of(&known) {
            known = values::load(cluster, &reference).await?;
        }
        if known == *given || run_blocking_if_large(given.size().max(known.size()), || is_same(&known, given)) {
            return Ok(());
        }
        "exists with another input"
    };
    let message = format!(
        "session `{id}` {problem}\nhint: use another id, or set `reuse` to `existing` to get that session whatever its input"
    );
    Err(RequestError::Unfit { reason: INPUT_MISMATCH, message })
}

/// Whether two payloads are the same JSON value, however their encoders have written it.
fn is_same(one: &Payload, other: &Payload) -> bool {
    json(one).zip(json(other)).is_some_and(|(one, other)| is_equal(one, other, 0))
}

/// SDKs send null as no value.
fn json(payload: &Payload) -> Option<&RawValue> {
    match payload.content_type.as_str() {
        "" if payload.data.is_empty() => Some(RawValue::NULL),
        kind if is_json(kind) => serde_json::from_slice(&payload.data).ok(),
        _ => None,
    }
}

/// Works on the text of numbers, because parsing would round them and so make different ones equal.
fn is_equal(one: &RawValue, other: &RawValue, depth: usize) -> bool {
    fn both<'a, T: serde::Deserialize<'a>>(one: &'a str, other: &'a str) -> Option<(T, T)> {
        serde_json::from_str(one).ok().zip(serde_json::from_str(other).ok())
    }
    let (one, other) = (one.get(), other.get());
    match one.bytes().next() {
        _ if one == other => true,
        Some(b'{') if depth < MAX_DEPTH => {
            both::<BTreeMap<String, &RawValue>>(one, other).is_some_and(|(one, other)| {
                one.keys().eq(other.keys())
                    && one.values().zip(other.values()).all(|it| is_equal(it.0, it.1, depth + 1))
            })
        }
        Some(b'[') if depth < MAX_DEPTH => both::<Vec<&RawValue>>(one, other).is_some_and(|(one, other)| {
            one.len() == other.len() && one.iter().zip(&other).all(|it| is_equal(it.0, it.1, depth + 1))
        }),
        Some(b'"') => both::<String>(one, other).is_some_and(|(one, other)| one == other),
        _ => decimal(one).is_some_and(|one| Some(one) == decimal(other)),
    }
}

/// A JSON number as its sign, its significant digits and its exponent.
fn decimal(text: &str) -> Option<(bool, String, i64)> {
    let unsigned =
        Some(text.trim_start_matches('-')).filter(|it| it.starts_with(|first: char| first.is_ascii_digit()))?;
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let digits = all.trim_end_matches('0');
    let shift = i64::try_from(whole.len()).ok()? - i64::try_from(digits.len()).ok()?;
    Some(match digits.trim_start_matches('0') {
        "" => (false, String::new(), 0),
        digits => (text.starts_with('-'), digits.to_owned(), exponent.parse::<i64>().ok()?.checked_add(shift)?),
    })
}
