//! Redacts the values of a role's `secrets` from its logs.
//!
//! A value is recognized verbatim, JSON-escaped and URL-encoded; line by line if it has several lines; and in two
//! halves where a long line was split. Any other transformation is not detected.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rekindle_model::printable::printable;
use rekindle_wire::json_lines::JSON_VALUE_STARTS;

/// Replaces a secret.
const MASK: &str = "***";
/// Shorter fragments of a secret are not masked.
pub const MIN_FRAGMENT_BYTES: usize = 6;
/// The characters that are percent-encoded in a URL (RFC 3986, section 2.3).
const URL_ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const MIN_CREDENTIAL_BYTES: usize = 8;
const CREDENTIAL_WORDS: [&str; 5] = ["KEY", "TOKEN", "SECRET", "PASSWORD", "AUTHORIZATION"];
const LOCATION_ENDINGS: [&str; 5] = ["_FILE", "_PATH", "_DIR", "_NAME", "_NAMES"];

/// The credentials in a variable that is not declared as a secret: its value, or the password of a URL. The SDKs have the same rule.
pub fn credentials(name: &str, value: &str) -> Vec<String> {
    let name = name.to_ascii_uppercase();
    let mut words = name.split(|it: char| !it.is_ascii_alphabetic()).map(|word| word.trim_end_matches('S'));
    let is_named = words.any(|word| CREDENTIAL_WORDS.iter().any(|it| word.ends_with(it)))
        && !LOCATION_ENDINGS.iter().any(|it| name.ends_with(it));
    let is_whole = is_named || value.starts_with("sk-") || value.starts_with("sk_");
    let password = || Some(value.split_once("://")?.1.split('/').next()?.rsplit_once('@')?.0.split_once(':')?.1);
    let found = is_whole.then(|| value.trim().trim_start_matches("Bearer ")).into_iter().chain(password());
    found.filter(|it| it.len() >= MIN_CREDENTIAL_BYTES).map(str::to_owned).collect()
}

#[derive(Default)]
pub struct Secrets {
    /// The spellings of the secrets, longest first because one may contain another.
    written: Vec<String>,
}

impl Secrets {
    pub fn new(values: &[String]) -> Self {
        let whole = values.iter().map(String::as_str).filter(|value| !value.is_empty());
        // A multi-line value, such as a key, is logged line by line. Of stray text on standard output, only the part
        // before a JSON value is quoted.
        let lines = values.iter().flat_map(|value| value.lines());
        let beginnings = values.iter().filter_map(|value| value.split(JSON_VALUE_STARTS).next());
        let parts = lines.chain(beginnings).filter(|part| part.trim().len() >= MIN_FRAGMENT_BYTES);
        let written: BTreeSet<String> = whole.chain(parts).flat_map(spellings).collect();
        let mut written: Vec<String> = written.into_iter().collect();
        written.sort_by_key(|value| Reverse(value.len()));
        Secrets { written }
    }

    /// Redacts the secrets from a line.
    pub fn hide(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for secret in &self.written {
            line = line.replace(secret.as_str(), MASK);
        }
        for secret in &self.written {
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

/// The spellings in which programs commonly write a value. All but the first can be part of a JSON string.
pub fn spellings(value: &str) -> [String; 4] {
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

/// If the line starts with the end of a secret that began on the previous line, the offset after it.
fn rest_after_end_of(secret: &str, line: &str) -> Option<usize> {
    let ends = secret.char_indices().map(|(at, _)| &secret[at..]).take_while(|end| end.len() >= MIN_FRAGMENT_BYTES);
    ends.filter(|end| line.starts_with(end)).map(str::len).next()
}

/// If the line ends with the start of a secret that continues on the next line, the offset before it.
fn end_before_beginning_of(secret: &str, line: &str) -> Option<usize> {
    let beginnings = secret.char_indices().rev().map(|(at, _)| &secret[..at]);
    let mut beginnings = beginnings.take_while(|beginning| beginning.len() >= MIN_FRAGMENT_BYTES);
    beginnings.find(|beginning| line.ends_with(beginning)).map(|beginning| line.len() - beginning.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hidden(secret: &str, line: &str) -> String {
        Secrets::new(&[secret.to_owned()]).hide(line)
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
    fn a_secret_split_across_lines_is_redacted_in_both() {
        assert_eq!(hidden("tok-123456789", "a long line with tok-123"), "a long line with ***");
        assert_eq!(hidden("tok-123456789", "456789 and more"), "*** and more");
        assert_eq!(hidden("tok-123456789", "789 and more of tok"), "789 and more of tok");
    }
}
