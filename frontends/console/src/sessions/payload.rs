//! Converts payloads to and from the JSON of the CLI and the HTTP API. A JSON payload appears as itself and "no value" as `null`. Any other
//! payload is a base64 string, with its content type under a key beside it.

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use rekindle_model::printable::printable;
use rekindle_model::values::payload::{HIDDEN, HIDDEN_TEXT, JSON, is_json};
use rekindle_proto::v1;
use serde_json::value::{RawValue, to_raw_value};

/// A payload as JSON on one line, which is safe to print on a terminal.
pub struct Value {
    pub json: Box<RawValue>,
    /// Set if `json` is a base64 string.
    pub content_type: Option<String>,
}

impl Value {
    pub fn of(payload: Option<&v1::Payload>) -> Self {
        let Some(payload) = payload.filter(|payload| !payload.content_type.is_empty()) else {
            return Value { json: Box::default(), content_type: None };
        };
        if payload.content_type == HIDDEN {
            return Value { json: to_raw_value(HIDDEN_TEXT).unwrap_or_default(), content_type: None };
        }
        let parsed = is_json(&payload.content_type).then(|| serde_json::from_slice::<&RawValue>(&payload.data).ok());
        match parsed.flatten().and_then(|json| RawValue::from_string(compact(json.get())).ok()) {
            Some(json) => Value { json, content_type: None },
            None => Value {
                json: to_raw_value(&BASE64_STANDARD.encode(&payload.data)).unwrap_or_default(),
                content_type: Some(payload.content_type.clone()),
            },
        }
    }

    /// The value as self-contained JSON, with no separate content type key: a binary payload becomes `{"content_type": …, "base64": …}`.
    pub fn standalone(&self) -> String {
        match &self.content_type {
            None => self.json.get().to_owned(),
            Some(kind) => {
                let kind = compact(&serde_json::Value::from(kind.as_str()).to_string());
                format!(r#"{{"content_type":{kind},"base64":{}}}"#, self.json)
            }
        }
    }
}

/// The reverse of [`Value::of`].
pub fn from_json(json: Option<&RawValue>, content_type: Option<String>) -> Result<Option<v1::Payload>> {
    from_json_with(json, content_type, |text| text.to_owned().into())
}

/// Like [`from_json`], but `keep` provides the bytes of a JSON payload, and need not copy them.
pub fn from_json_with(
    json: Option<&RawValue>,
    content_type: Option<String>,
    keep: impl FnOnce(&str) -> Bytes,
) -> Result<Option<v1::Payload>> {
    let json = json.map(RawValue::get).filter(|json| *json != "null");
    let Some(content_type) = content_type.filter(|kind| !kind.is_empty() && kind != JSON) else {
        return Ok(json.map(|json| v1::Payload { content_type: JSON.to_owned(), data: keep(json) }));
    };
    let data = json.and_then(|json| match serde_json::from_str::<&str>(json) {
        Ok(text) => BASE64_STANDARD.decode(text).ok(),
        // Only a string with escapes is copied.
        Err(_) => BASE64_STANDARD.decode(serde_json::from_str::<String>(json).ok()?).ok(),
    });
    let data = data.context("a value with a content type other than JSON must be a base64 string")?;
    Ok(Some(v1::Payload { content_type, data: data.into() }))
}

/// Explains why a text is not valid JSON. serde's message for a raw value names only the expected token, even for a common mistake.
pub fn syntax_error(text: &str, error: &serde_json::Error) -> String {
    let message = error.to_string();
    if error.is_syntax() { rekindle_files::json_error(text, error.line(), error.column(), &message) } else { message }
}

/// Valid JSON without insignificant whitespace, and with every control character escaped. Numbers keep their digits.
fn compact(json: &str) -> String {
    let (mut text, mut in_string, mut escaped) = (String::with_capacity(json.len()), false, false);
    for char in json.chars() {
        if char >= '\u{7f}' && printable(char.encode_utf8(&mut [0; 4])).len() != char.len_utf8() {
            text.push_str(&format!("\\u{:04x}", u32::from(char)));
        } else if in_string || !char.is_ascii_whitespace() {
            text.push(char);
        }
        in_string ^= char == '"' && !escaped;
        escaped = char == '\\' && !escaped;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(content_type: &str, data: &str) -> String {
        let payload = v1::Payload { content_type: content_type.to_owned(), data: data.to_owned().into() };
        Value::of(Some(&payload)).standalone()
    }

    #[test]
    fn a_payload_is_one_printable_line() {
        assert_eq!(shown("", ""), "null");
        assert_eq!(shown(JSON, "{\n \"a \\\" \\\\\": [1.10, \"é\u{9b}\"] }"), r#"{"a \" \\":[1.10,"é\u009b"]}"#);
        assert_eq!(shown("image/png", "foo"), r#"{"content_type":"image/png","base64":"Zm9v"}"#);
        assert_eq!(shown("application/json;bigints=MwQA", "[1180591620717411303424]"), "[1180591620717411303424]");
        assert_eq!(shown(JSON, "foo"), r#"{"content_type":"application/json","base64":"Zm9v"}"#);
    }
}
