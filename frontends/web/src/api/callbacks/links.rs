//! Reads and checks the answer posted to a link, a URL at which a person answers for an external role: an allowed label and its payload.

use serde_json::{Value, json};

use super::forms::Fields;
use super::schema;

/// The field of the page's forms that has the label. No property of a payload is likely to have this name.
pub(super) const LABEL: &str = "@label";

/// The answers of a callback that is a link. Each has a `label`, and a `schema` if it has a payload.
pub(super) fn answers(form: &Value) -> Option<&[Value]> {
    form["answers"].as_array().map(Vec::as_slice)
}

/// The schema of an answer's fields on the page, where a payload of an unknown type is text.
pub(super) fn field_schema(answer: &Value) -> Option<Value> {
    let declared = answer.get("schema")?;
    Some(if declared.as_object().is_some_and(|it| !it.is_empty()) {
        declared.clone()
    } else {
        json!({"type": "string"})
    })
}

/// Converts the fields of the page to the JSON that a program would post.
pub(super) fn from_fields(mut fields: Fields, answers: &[Value]) -> Value {
    let label = fields.iter().position(|(name, _)| name == LABEL).map(|at| fields.remove(at).1);
    let answer = answers.iter().find(|answer| answer["label"].as_str() == label.as_deref());
    let payload = answer.and_then(field_schema).map(|schema| schema::from_fields(fields, &schema));
    json!({"label": label, "payload": payload})
}

pub(super) fn check(body: &Value, answers: &[Value]) -> Result<(), String> {
    let Some(answer) = answers.iter().find(|answer| answer["label"] == body["label"]) else {
        let labels: Value = answers.iter().map(|answer| answer["label"].clone()).collect();
        return Err(format!("the body must be a JSON object whose `label` is one of {labels}"));
    };
    if let Some(name) =
        body.as_object().and_then(|it| it.keys().find(|name| !["label", "payload"].contains(&name.as_str())))
    {
        return Err(format!("the body has the field `{name}`, but only `label` and `payload` are allowed"));
    }
    match answer.get("schema") {
        Some(schema) => schema::check(&body["payload"], schema, "the payload"),
        None if body["payload"].is_null() => Ok(()),
        None => Err(format!("the answer {} has no payload", answer["label"])),
    }
}
