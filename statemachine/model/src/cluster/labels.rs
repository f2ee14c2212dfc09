//! Validates the syntax of the labels that agents have and roles require.

use crate::cluster::limits;

/// Accepts a name, or a name and a value. The error states the rule.
pub fn check(label: &str) -> Result<(), String> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(fits);
    let (name, value) = label.split_once('=').map_or((label, None), |(name, value)| (name, Some(value)));
    if label.len() > limits::LABEL_BYTES || !is_word(name) || !value.is_none_or(is_word) {
        let limit = limits::LABEL_BYTES;
        return Err(format!(
            "a label is `NAME` or `NAME=VALUE` of letters, digits, `.`, `_`, `-` or `/`, up to {limit} bytes"
        ));
    }
    Ok(())
}
