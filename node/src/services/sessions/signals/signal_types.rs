//! Refuses a signal that the open waits for its name are certain to reject. A role that gets a wrong signal all the same pauses its session.

use rekindle_model::ids::{RequestId, SessionId};
use rekindle_model::interactions::expectations::signal_key;
use rekindle_model::interactions::inbox::{Listener, Signals};
use rekindle_model::limits::INLINE_BYTES;
use rekindle_model::values::payload::{Payload, is_json};
use rekindle_proto::status::RequestError;
use serde_json::{Value, json};

use crate::leader::handle::ClusterHandle;

/// A signal that is about to be proposed.
pub(crate) struct Candidate<'a> {
    /// Empty if the sender has named none.
    pub(crate) role: &'a str,
    pub(crate) name: &'a str,
    pub(crate) question: Option<u64>,
    pub(crate) payload: &'a Payload,
}

pub(crate) async fn check(
    cluster: &ClusterHandle,
    (id, request): (&SessionId, Option<RequestId>),
    signal: Candidate<'_>,
) -> Result<(), RequestError> {
    if objection(cluster, id, &signal).is_none() {
        return Ok(());
    }
    // This node's state may be old, and an earlier attempt of the request may have answered an earlier wait.
    cluster.consensus.read_barrier().await?;
    let is_repeated = request.is_some_and(|request| cluster.replica.machine().state().has_accepted(request));
    objection(cluster, id, &signal).filter(|_| !is_repeated).map_or(Ok(()), |text| Err(RequestError::invalid(text)))
}

fn objection(cluster: &ClusterHandle, id: &SessionId, signal: &Candidate<'_>) -> Option<String> {
    let (session, revision) = cluster.replica.machine().state().apps().share(id)?;
    let (network, mut waits) = (session.network(&revision.spec), session.open_waits());
    waits.retain(|wait| {
        (wait.listener.name == signal.name || wait.listener.label() == signal.name)
            && signal.question.is_none_or(|number| number == wait.number)
            && (signal.role.is_empty() || network.role_name(wait.role) == signal.role)
    });
    let schemas: Vec<Value> = waits.iter().map(|it| accepted(&session.signals, &it.listener)).collect::<Option<_>>()?;
    let label = waits.first()?.listener.label();
    let value = match signal.payload.content_type.as_str() {
        "" => Value::Null,
        kind if is_json(kind) && signal.payload.size() <= INLINE_BYTES => {
            serde_json::from_slice(&signal.payload.data).ok()?
        }
        _ => return None,
    };
    let problem = any_of(&value, &schemas, "its payload").err()?;
    Some(format!("the signal `{label}` has the wrong type, and is not sent: {problem}"))
}

/// A schema that every value satisfies which the wait accepts.
fn accepted(signals: &Signals, listener: &Listener) -> Option<Value> {
    let described = signals.expectation(&signal_key(&listener.name, &listener.type_name));
    if let Some(expectation) = described.or_else(|| signals.expectation(&listener.name)) {
        let form: Value = serde_json::from_str(&expectation.form).ok()?;
        let schema = if form["accepts"] == true { &form["schema"] } else { &form["accepts"] };
        return schema.is_object().then(|| schema.clone());
    }
    // The SDKs send no form for a built-in type.
    let kind = match listener.type_name.as_str() {
        "bool" => "boolean",
        "int" | "i8" | "i16" | "i32" | "i64" | "isize" | "u8" | "u16" | "u32" | "u64" | "usize" => "integer",
        "float" | "f32" | "f64" => "number",
        "str" => "string",
        _ => return None,
    };
    Some(json!({"type": kind}))
}

fn any_of(value: &Value, schemas: &[Value], place: &str) -> Result<(), String> {
    let verdicts = schemas.iter().map(|schema| satisfies(value, schema, place));
    verdicts.reduce(|first, next| first.or_else(|problem| next.map_err(|_| problem))).unwrap_or(Ok(()))
}

/// Checks types, choices and required fields. It ignores other keywords, and so never refuses a valid value.
pub(crate) fn satisfies(value: &Value, schema: &Value, place: &str) -> Result<(), String> {
    if value.is_null() && (schema["nullable"] == true || schema.get("default").is_some()) {
        return Ok(());
    }
    if let Some(options) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        any_of(value, options, place)?;
    }
    let is_value = |choice: &Value| choice == value || (choice.is_number() && choice.as_f64() == value.as_f64());
    if schema["enum"].as_array().is_some_and(|choices| !choices.iter().any(is_value)) {
        return Err(format!("{place} must be one of {}", schema["enum"]));
    }
    let kinds = schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
    if !kinds.iter().any(|kind| has_kind(value, kind.as_str())) {
        return Err(format!("{place} must have the type {}", schema["type"]));
    }
    match value {
        Value::Object(fields) => {
            let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let has_default = |name: &str| schema["properties"][name].get("default").is_some();
            if let Some(name) = required.find(|name| !fields.contains_key(*name) && !has_default(name)) {
                return Err(format!("{place} lacks the field `{name}`"));
            }
            let others = schema.get("additionalProperties").filter(|_| schema.get("patternProperties").is_none());
            fields.iter().try_for_each(|(name, field)| match schema["properties"].get(name).or(others) {
                Some(own) => satisfies(field, own, &format!("the field `{name}`")),
                None => Ok(()),
            })
        }
        Value::Array(items) if schema.get("prefixItems").is_none() && schema["items"].is_object() => {
            let place = format!("an item of {place}");
            items.iter().try_for_each(|item| satisfies(item, &schema["items"], &place))
        }
        _ => Ok(()),
    }
}

fn has_kind(value: &Value, kind: Option<&str>) -> bool {
    match kind {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("integer") => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        Some("number") => value.is_number(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        _ => true,
    }
}
