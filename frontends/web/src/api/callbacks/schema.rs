//! Uses a callback's JSON schema to give form fields their types, and to refuse a value that cannot have the callback's type.

use std::collections::BTreeMap;

use serde_json::Value;

use super::forms::Fields;

/// The field that holds the whole value, unless the schema has properties.
pub(super) const WHOLE: &str = "value";

/// The schema of `T` for one of `T` or null.
pub(super) fn without_null(schema: &Value) -> &Value {
    match schema["anyOf"].as_array().map(Vec::as_slice) {
        Some([only, null] | [null, only]) if null["type"] == "null" => only,
        _ => schema,
    }
}

pub(super) fn kind(schema: &Value) -> Option<&str> {
    without_null(schema)["type"].as_str()
}

pub(super) fn is_required(schema: &Value, name: &str) -> bool {
    schema["required"].as_array().is_some_and(|names| names.iter().any(|it| it == name))
}

pub(super) fn from_fields(fields: Fields, schema: &Value) -> Value {
    let record = without_null(schema);
    if let [(name, text)] = fields.as_slice() {
        let whole = convert(text, schema);
        let is_whole = match kind(schema) {
            // Some senders wrap a JSON document in a form with one field.
            Some("object") => whole.is_object() && record["properties"][name].is_null(),
            Some(_) => true,
            None => name == WHOLE && schema.as_object().is_some_and(|it| !it.is_empty()),
        };
        if is_whole {
            return whole;
        }
    }
    let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, text) in fields {
        by_name.entry(name.trim_end_matches("[]").to_owned()).or_default().push(text);
    }
    let property = |(name, texts): (String, Vec<String>)| {
        let declared = record["properties"].get(&name);
        let own = declared.unwrap_or(&record["additionalProperties"]);
        let value = match texts.as_slice() {
            [text] if text.is_empty() && declared.is_some() && !is_required(record, &name) => return None,
            [text] => convert(text, own),
            texts => texts.iter().map(|text| convert(text, &without_null(own)["items"])).collect(),
        };
        Some((name, value))
    };
    Value::Object(by_name.into_iter().filter_map(property).collect())
}

/// Text that does not have the type stays text, for the error message.
fn convert(text: &str, schema: &Value) -> Value {
    let own = without_null(schema);
    let parsed = serde_json::from_str::<Value>(text).ok();
    let converted = match kind(schema) {
        _ if text.is_empty() && own != schema => Some(Value::Null),
        Some("string") => None,
        Some("boolean") => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some(true.into()),
            "false" | "no" | "off" | "0" => Some(false.into()),
            _ => None,
        },
        Some("integer" | "number") => parsed.or_else(|| text.trim().parse::<i64>().ok().map(Value::from)),
        Some("array") => parsed.filter(Value::is_array).or_else(|| Some(vec![convert(text, &own["items"])].into())),
        Some(_) => parsed,
        None => parsed.filter(|_| check(&text.into(), own, "").is_err()),
    };
    converted.unwrap_or_else(|| text.into())
}

/// Checks types, choices and required properties. The role's decoder checks the rest.
pub(super) fn check(value: &Value, schema: &Value, place: &str) -> Result<(), String> {
    if let Some(options) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        return options
            .iter()
            .map(|option| check(value, option, place))
            .reduce(|first, next| next.or(first))
            .unwrap_or(Ok(()));
    }
    if schema["enum"].as_array().is_some_and(|choices| !choices.contains(value)) {
        return Err(format!("{place} must be one of {}", schema["enum"]));
    }
    match (schema["type"].as_str(), value) {
        (Some("object"), Value::Object(fields)) => {
            let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            if let Some(name) = required.find(|name| !fields.contains_key(*name)) {
                return Err(format!("{place} lacks the field `{name}`"));
            }
            fields
                .iter()
                .try_for_each(|(name, field)| check(field, &schema["properties"][name], &format!("the field `{name}`")))
        }
        (Some("array"), Value::Array(items)) => {
            items.iter().try_for_each(|item| check(item, &schema["items"], &format!("an item of {place}")))
        }
        (None, _)
        | (Some("null"), Value::Null)
        | (Some("boolean"), Value::Bool(_))
        | (Some("string"), Value::String(_))
        | (Some("integer" | "number" | "string"), Value::Number(_)) => Ok(()),
        // Decoders may convert between numbers and text, as for a decimal or a timestamp.
        (Some("integer" | "number"), Value::String(text)) if text.parse::<f64>().is_ok() => Ok(()),
        (Some(kind), _) => Err(format!("{place} must have the type {kind}")),
    }
}
