//! The pages that a person sees at a callback's URL. They have no script, and load nothing else.

use std::collections::BTreeMap;

use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use rekindle_model::reply::Refusal;
use serde_json::Value;
use serde_json::value::RawValue;

use super::links;
use super::schema::{WHOLE, is_required, kind, without_null};
use crate::api::error::ApiError;

/// The query with which the page submits its form.
pub(super) const QUERY: &str = "confirm";
const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const STYLE: &str = ":root{color-scheme:light dark}body{font:1rem/1.5 system-ui,sans-serif;max-width:32rem;margin:12vh auto;padding:1rem}\
    h1{font-size:1.3rem;white-space:pre-wrap;overflow-wrap:anywhere}label,label *{display:block;width:100%;margin-bottom:1rem}\
    button,input,select{font:inherit;padding:.4rem 1rem;box-sizing:border-box}button{margin:0 .6rem .6rem 0}\
    dt{font-weight:600}dd,p{margin:0 0 1rem;white-space:pre-wrap;overflow-wrap:anywhere}form+form{border-top:1px solid gray;padding-top:1rem;margin-top:.4rem}";

pub(super) fn question(form: &Value) -> Response {
    if let Some(answers) = links::answers(form) {
        return link(form, answers);
    }
    let schema = without_null(&form["schema"]);
    let controls: String = if let Some(choices) = choices(schema) {
        let button = |(value, text)| format!(r#"<button name="{WHOLE}" value="{value}">{text}</button>"#);
        choices.into_iter().map(button).collect()
    } else if let Some(fields) = fields(&form["schema"]) {
        fields + "<button>Send</button>"
    } else {
        "<button>Confirm</button>".to_owned()
    };
    let prompt = form["prompt"].as_str().unwrap_or("Please confirm");
    page(StatusCode::OK, prompt, &post_form(&controls))
}

/// Shows the question's payload, and a button for each answer. An answer with a payload has a form of its own.
fn link(form: &Value, answers: &[Value]) -> Response {
    let (mut buttons, mut forms) = (String::new(), String::new());
    for answer in answers {
        let label = answer["label"].as_str().unwrap_or_default();
        let (value, text) = (escaped(label), escaped(&readable(label)));
        let button = format!(r#"<button name="{}" value="{value}">{text}</button>"#, links::LABEL);
        match links::field_schema(answer).as_ref().and_then(fields) {
            Some(fields) => forms += &post_form(&(fields + &button)),
            None => buttons += &button,
        }
    }
    let controls = if buttons.is_empty() { forms } else { post_form(&buttons) + &forms };
    let (label, payload) = (readable(form["label"].as_str().unwrap_or_default()), form["payload"].as_str());
    match payload.map(|json| (serde_json::from_str::<String>(json), json)) {
        Some((Ok(text), _)) => page(StatusCode::OK, &text, &controls),
        Some((_, json)) => page(StatusCode::OK, &label, &(details(json) + &controls)),
        None if form["has_payload"] == true => {
            page(StatusCode::OK, &label, &format!("<p>This page cannot show the question's details.</p>{controls}"))
        }
        None => page(StatusCode::OK, &label, &controls),
    }
}

/// `Ask again` for `ask_again`.
fn readable(label: &str) -> String {
    let mut letters = label.chars().map(|letter| if letter == '_' { ' ' } else { letter });
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// An object becomes a list of its fields.
fn details(json: &str) -> String {
    let text = |json: &str| escaped(&serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()));
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json) else {
        return format!("<p>{}</p>", text(json));
    };
    let mut fields = Vec::from_iter(fields);
    // Each value is a slice of the text, so this restores their order.
    fields.sort_by_key(|(_, value)| value.get().as_ptr());
    let row = |(name, value): (String, &RawValue)| format!("<dt>{}</dt><dd>{}</dd>", escaped(&name), text(value.get()));
    format!("<dl>{}</dl>", fields.into_iter().map(row).collect::<String>())
}

fn post_form(controls: &str) -> String {
    format!(r#"<form method="post" action="?{QUERY}">{controls}</form>"#)
}

/// The inputs for a value, unless its type is unknown or null.
fn fields(declared: &Value) -> Option<String> {
    let schema = without_null(declared);
    if let Some(properties) = schema["properties"].as_object() {
        return Some(properties.iter().map(|(name, own)| field(name, own, is_required(schema, name))).collect());
    }
    let is_known = schema.as_object().is_some_and(|it| !it.is_empty()) && kind(schema) != Some("null");
    is_known.then(|| field(WHOLE, declared, true))
}

pub(super) fn answered(is_duplicate: bool) -> Response {
    if is_duplicate {
        page(StatusCode::OK, "Already answered", "<p>This link has been used, and the first answer counts.</p>")
    } else {
        page(StatusCode::OK, "Thank you", "<p>Your answer has been received.</p>")
    }
}

pub(super) fn refusal(error: &ApiError) -> Response {
    let (title, text) = match error.status {
        // Programs know both refusals by one reason.
        StatusCode::NOT_FOUND if error.error == Refusal::WithdrawnCallback.to_string() => (
            "This link was withdrawn",
            "The request has changed since it was sent. Use the link in the newest message.",
        ),
        StatusCode::NOT_FOUND => ("This link is not valid", "It has been used, has expired, or is incomplete."),
        StatusCode::BAD_REQUEST => ("Your answer was not accepted. Go back to correct it", error.error.as_str()),
        _ => ("Please try again later", "The service is not available."),
    };
    page(error.status, title, &format!("<p>{}</p>", escaped(text)))
}

/// The escaped value and text of each choice.
fn choices(schema: &Value) -> Option<Vec<(String, String)>> {
    if kind(schema) == Some("boolean") {
        return Some(
            [("true", "Yes"), ("false", "No")].map(|(value, text)| (value.to_owned(), text.to_owned())).into(),
        );
    }
    let text = |choice: &Value| choice.as_str().map_or_else(|| escaped(&choice.to_string()), escaped);
    Some(without_null(schema)["enum"].as_array()?.iter().map(|choice| (text(choice), text(choice))).collect())
}

fn field(name: &str, schema: &Value, is_required: bool) -> String {
    let name = escaped(name);
    let required = if is_required && without_null(schema) == schema { " required" } else { "" };
    if let Some(choices) = choices(schema) {
        let option = |(value, text)| format!(r#"<option value="{value}">{text}</option>"#);
        let options: String = choices.into_iter().map(option).collect();
        return format!(r#"<label>{name}<select name="{name}"{required}><option></option>{options}</select></label>"#);
    }
    let attributes = match kind(schema) {
        Some("integer") => r#"type="number""#,
        Some("number") => r#"type="number" step="any""#,
        Some("array" | "object") => r#"placeholder="JSON""#,
        _ => r#"type="text""#,
    };
    format!(r#"<label>{name}<input name="{name}" {attributes}{required}></label>"#)
}

fn page(status: StatusCode, title: &str, markup: &str) -> Response {
    let title = escaped(title);
    let html = format!(
        r#"<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="robots" content="noindex"><title>{title}</title><style>{STYLE}</style><main><h1>{title}</h1>{markup}</main></html>"#
    );
    (status, [(header::CONTENT_SECURITY_POLICY, POLICY)], Html(html)).into_response()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
