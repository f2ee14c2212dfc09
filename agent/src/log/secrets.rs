//! What the roles of a session must not say in a log: the values of their `secrets`.
//!
//! A value is found as it is, as JSON and as a URL write it, line by line if it has several, and in halves where a long line
//! was cut. A program that changes it in another way says it.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rekindle_session::worker_api::JSON_VALUE_STARTS;
use rekindle_statemachine::printable::printable;

/// Replaces a secret.
const MASK: &str = "***";
/// Shorter fragments of a secret are not masked.
const MIN_FRAGMENT_BYTES: usize = 6;
/// The characters that are percent-encoded in a URL (RFC 3986, section 2.3).
const URL_ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Default)]
pub(super) struct Secrets {
    /// Of each role, as they would be written, the longest first: one may be a part of another.
    written: HashMap<String, Vec<String>>,
}

impl Secrets {
    /// A role was given these values.
    pub(super) fn set(&mut self, role: &str, values: &[String]) {
        let whole = values.iter().map(String::as_str).filter(|value| !value.is_empty());
        // A value of several lines, such as a key, is written line by line. Beside the worker API only the beginning is quoted.
        let lines = values.iter().flat_map(|value| value.lines());
        let beginnings = values.iter().filter_map(|value| value.split(JSON_VALUE_STARTS).next());
        let parts = lines.chain(beginnings).filter(|part| part.trim().len() >= MIN_FRAGMENT_BYTES);
        let written: BTreeSet<String> = whole.chain(parts).flat_map(spellings).collect();
        let mut written: Vec<String> = written.into_iter().collect();
        written.sort_by_key(|value| Reverse(value.len()));
        self.written.insert(role.to_owned(), written);
    }

    /// A line of a role without them.
    pub(super) fn hide(&self, role: &str, line: &str) -> String {
        let mut line = line.to_owned();
        for secret in self.written.get(role).into_iter().flatten() {
            line = line.replace(secret.as_str(), MASK);
        }
        for secret in self.written.get(role).into_iter().flatten() {
            if let Some(rest) = rest_after_end_of(secret, &line) {
                line = format!("{MASK}{}", &line[rest..]);
            }
            if let Some(end) = end_before_beginning_of(secret, &line) {
                line = format!("{}{MASK}", &line[..end]);
            }
        }
        line
    }
}

/// A value as programs write it.
fn spellings(value: &str) -> [String; 4] {
    let json = serde_json::Value::from(value).to_string();
    let json = json[1..json.len() - 1].to_owned();
    let ascii = json.chars().fold(String::new(), |mut out, char| {
        if char.is_ascii() {
            out.push(char);
        } else {
            out.extend(char.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        }
        out
    });
    [printable(value).into_owned(), json, ascii, utf8_percent_encode(value, URL_ENCODED).to_string()]
}

/// Where a line goes on that begins with the end of a secret, whose beginning is on the line before.
fn rest_after_end_of(secret: &str, line: &str) -> Option<usize> {
    let ends = secret.char_indices().map(|(at, _)| &secret[at..]).take_while(|end| end.len() >= MIN_FRAGMENT_BYTES);
    ends.filter(|end| line.starts_with(end)).map(str::len).next()
}

/// Where a line ends but for the beginning of a secret, whose end is on the next line.
fn end_before_beginning_of(secret: &str, line: &str) -> Option<usize> {
    let beginnings = secret.char_indices().rev().map(|(at, _)| &secret[..at]);
    let mut beginnings = beginnings.take_while(|beginning| beginning.len() >= MIN_FRAGMENT_BYTES);
    beginnings.find(|beginning| line.ends_with(beginning)).map(|beginning| line.len() - beginning.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(secret: &str, line: &str) -> String {
        let mut secrets = Secrets::default();
        secrets.set("A", &[secret.to_owned()]);
        secrets.hide("A", line)
    }

    #[test]
    fn a_secret_is_found_however_it_is_written() {
        assert_eq!(hidden("tok-123456", "with tok-123456, and again: tok-123456"), "with ***, and again: ***");
        let secret = "pä\"s\\s wörd/1";
        assert_eq!(hidden(secret, secret), "***");
        assert_eq!(hidden(secret, r#"{"password": "pä\"s\\s wörd/1"}"#), r#"{"password": "***"}"#);
        assert_eq!(hidden(secret, r#"{"password": "p\u00e4\"s\\s w\u00f6rd/1"}"#), r#"{"password": "***"}"#);
        assert_eq!(hidden(secret, "https://x/?p=p%C3%A4%22s%5Cs%20w%C3%B6rd%2F1&q"), "https://x/?p=***&q");
    }

    #[test]
    fn a_secret_that_lies_on_the_end_of_a_line_is_in_neither_half() {
        assert_eq!(hidden("tok-123456789", "a long line with tok-123"), "a long line with ***");
        assert_eq!(hidden("tok-123456789", "456789 and more"), "*** and more");
        assert_eq!(hidden("tok-123456789", "789 and more of tok"), "789 and more of tok");
    }
}
