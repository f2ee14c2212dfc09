//! Makes untrusted text safe to print to a terminal or a log, and quotes the arguments of suggested shell commands.

use std::borrow::Cow;
use std::fmt::Write;

use crate::cluster::limits;

/// The text with its control characters written as escapes; letters of every script, and tabs, stay.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_control) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(text.chars().fold(String::with_capacity(text.len() + 16), |mut out, char| {
        if is_control(char) {
            // Writing to a string does not fail.
            let _ = write!(out, "{}", char.escape_debug());
        } else {
            out.push(char);
        }
        out
    }))
}

/// Like [`printable`], but truncated after `longest` characters of the text.
pub fn excerpt(text: &str, longest: usize) -> String {
    match text.char_indices().nth(longest) {
        None => printable(text).into_owned(),
        Some((end, _)) => format!("{}…", printable(&text[..end])),
    }
}

/// Escapes all control characters except newlines and tabs, and truncates after `longest` characters.
pub fn lines(text: &str, longest: usize) -> String {
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    let text = lines.join("\n");
    match text.char_indices().nth(longest) {
        None => text,
        Some((end, _)) => format!("{}…", &text[..end]),
    }
}

/// Quotes a text for a shell, unless it needs no quotes.
pub fn shell_word(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+=@%,:".contains(&byte)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Like [`shell_word`], for the last positional argument of a command. One that looks like a flag follows `--`.
pub fn positional(text: &str) -> String {
    format!("{}{}", if text.starts_with('-') { "-- " } else { "" }, shell_word(text))
}

/// Joins a [`positional`] argument and flags, which cannot follow `--`.
pub fn with_flags(positional: &str, flags: &str) -> String {
    let joined = if positional.starts_with('-') { [flags, positional] } else { [positional, flags] }.join(" ");
    joined.trim().to_owned()
}

/// The same JSON value, with escapes for the control characters that JSON allows in a string.
pub fn json(text: &str) -> String {
    if text.is_ascii() && !text.contains('\u{7f}') {
        return text.to_owned();
    }
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if char > '~' && is_control(char) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    escaped
}

/// Includes bidirectional overrides, which can make one name look like another.
fn is_control(char: char) -> bool {
    let turns = matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    turns || (char.is_control() && char != '\t')
}

/// The signals that end processes in practice, as numbered on Linux.
pub fn signal_name(signal: i32) -> Option<&'static str> {
    Some(match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        6 => "SIGABRT",
        7 => "SIGBUS",
        8 => "SIGFPE",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        15 => "SIGTERM",
        24 => "SIGXCPU",
        25 => "SIGXFSZ",
        31 => "SIGSYS",
        _ => return None,
    })
}

/// The last [`limits::MESSAGE_BYTES`] of a text, at most.
pub fn truncate_front(text: &str) -> String {
    let start = text.len().saturating_sub(limits::MESSAGE_BYTES);
    let start = (start..=text.len()).find(|&start| text.is_char_boundary(start));
    text[start.unwrap_or(text.len())..].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_raw_controls() {
        assert_eq!(json("[\"é\u{7f}\u{9b}\u{202e}\"]\n"), "[\"é\\u007f\\u009b\\u202e\"]\n");
    }

    #[test]
    fn an_argument_is_neither_expanded_nor_taken_for_a_flag() {
        assert_eq!(with_flags(&positional("$(x)"), "--steps"), "'$(x)' --steps");
        assert_eq!(with_flags(&positional("-7"), "--steps"), "--steps -- -7");
        assert_eq!(with_flags(&positional("a"), ""), "a");
    }

    #[test]
    fn control_characters_are_escaped_and_letters_stay() {
        assert_eq!(printable("Grüße\tan 世界 — é"), "Grüße\tan 世界 — é");
        assert_eq!(printable("a\u{202e}b"), r"a\u{202e}b");
        assert_eq!(printable("\u{1b}]0;x\u{7}\0\r\u{9b}"), r"\u{1b}]0;x\u{7}\0\r\u{9b}");
    }

    #[test]
    fn an_excerpt_ends_at_a_character() {
        assert_eq!(excerpt("éé", 2), "éé");
        assert_eq!(excerpt("éé\u{1b}é", 3), r"éé\u{1b}…");
        assert_eq!(lines("a\n\u{1b}b", 100), "a\n\\u{1b}b");
        assert_eq!(lines("abc\nd", 4), "abc\n…");
    }
}
