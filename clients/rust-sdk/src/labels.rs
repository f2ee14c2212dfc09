//! Lets roles and steps read their session's labels (key-value tags), and checks the number and size of labels.

use std::collections::BTreeMap;

use tracing::Span;

use crate::error::{Error, ErrorKind};
use crate::frames::Start;
use crate::instance::attempt;
use crate::step::outside_step;

const LABELS: usize = 32;
const LABEL_BYTES: usize = 256;

/// The labels with which the running step's session started, like [`Context::labels`](crate::Context::labels).
///
/// # Errors
/// [`ErrorKind::Usage`] outside the task of a step or compensation, and below feature level 12.
pub fn labels() -> Result<BTreeMap<String, String>, Error> {
    let read = attempt::CURRENT.try_with(|attempt| of(&attempt.identity.start, "labels").cloned());
    read.map_err(|_| outside_step("labels"))?
}

/// `used` names the call that needs them.
pub(crate) fn of<'a>(start: &'a Start, used: &str) -> Result<&'a BTreeMap<String, String>, Error> {
    start.ledger.labels.as_ref().ok_or_else(|| Error::new(ErrorKind::Usage, format!("`{used}` needs feature level 12")))
}

pub(crate) fn check(key: &str, value: &str) -> Result<(), Error> {
    if key.len().max(value.len()) > LABEL_BYTES {
        return Err(Error::new(ErrorKind::Limit, format!("a label's key and value have at most {LABEL_BYTES} bytes")));
    }
    Ok(())
}

pub(crate) fn check_all(labels: &BTreeMap<String, String>) -> Result<(), Error> {
    if labels.len() > LABELS {
        return Err(Error::new(ErrorKind::Limit, format!("a session has at most {LABELS} labels")));
    }
    labels.iter().try_for_each(|(key, value)| check(key, value))
}

/// A span within that of a role. The default subscriber prints fields as text, which no erasure reaches, so its level is below the default.
pub(crate) fn span(start: &Start, role: &Span) -> Span {
    let Some(labels) = start.ledger.labels.as_ref().filter(|labels| !labels.is_empty()) else { return Span::none() };
    tracing::debug_span!(target: "rekindle::labels", parent: role, "labels", labels = %serde_json::json!(labels))
}
