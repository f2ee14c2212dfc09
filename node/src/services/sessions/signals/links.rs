//! Serves the URL of `ctx.link` as a web callback, and turns a posted answer into the external role's signal.

use rekindle_model::command::SignalRequest;
use rekindle_model::ids::SessionId;
use rekindle_model::values::payload::{Payload, is_json};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::views::links::{LinkState, OpenLink};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::leader::queries::lookup::Found;

#[derive(Deserialize)]
struct Answer<'a> {
    label: String,
    #[serde(borrow)]
    payload: Option<&'a RawValue>,
}

/// The form has the `answers`. An open link is `awaited`, and its form also has the question's `label` and `payload`.
pub(super) fn describe(link: &LinkState<'_>) -> v1::AppCallbackInfo {
    let form = match link {
        LinkState::Open(open) => form(open),
        LinkState::Early | LinkState::Answered => json!({"answers": []}),
    };
    let (used, awaited) = (matches!(link, LinkState::Answered), matches!(link, LinkState::Open(_)));
    v1::AppCallbackInfo { form: form.to_string(), web: true, used, awaited }
}

fn form(link: &OpenLink<'_>) -> Value {
    let schemas: Value = serde_json::from_str(link.form).unwrap_or_default();
    let answer = |&(label, has_payload): &(&str, bool)| match schemas.get(label) {
        _ if !has_payload => json!({"label": label}),
        Some(schema) => json!({"label": label, "schema": schema}),
        None => json!({"label": label, "schema": {}}),
    };
    let subject = &link.question.payload;
    // It stays text, which keeps the order of its fields and the digits of its numbers.
    let payload = str::from_utf8(&subject.data).ok().filter(|_| is_json(&subject.content_type));
    let answers: Value = link.answers.iter().map(answer).collect();
    json!({"label": link.question.label, "payload": payload, "has_payload": link.has_payload, "answers": answers})
}

/// `None` unless the callback is a link that takes an answer, or will.
pub(super) fn answer(
    found: &Found,
    id: &SessionId,
    name: &str,
    body: &Payload,
) -> Result<Option<SignalRequest>, RequestError> {
    let Found::Unfinished(session, revision) = found else { return Ok(None) };
    let link = match LinkState::of(session, revision, name) {
        Some(LinkState::Open(link)) => link,
        Some(LinkState::Early) => return Err(RequestError::invalid("the question has not been asked yet".to_owned())),
        Some(LinkState::Answered) | None => return Ok(None),
    };
    let Answer { label, payload } = serde_json::from_slice(&body.data)
        .map_err(|error| RequestError::invalid(format!("the answer must be JSON with a `label`: {error}")))?;
    let payload = payload.map_or_default(|json| Payload::json(json.get().to_owned()));
    let (id, role, question) = (id.clone(), link.role.to_owned(), Some(link.question.number));
    Ok(Some(SignalRequest { id, role, label, payload, question }))
}
