//! Reads text files, whatever their byte order mark and line endings, and formats syntax errors with a line, a column and an excerpt.

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::path::Path;

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use crate::{Links, read};

/// Characters shown on each side of an error's position.
const CONTEXT_CHARS: usize = 60;
/// Characters shown of a value that an error message quotes.
const QUOTED_CHARS: usize = 60;
/// Characters shown of a parser's message, which may repeat its input.
const MESSAGE_CHARS: usize = 600;

/// Reads a regular file of at most `limit` bytes as text. See [`decode_text`].
pub fn read_text(path: &Path, limit: u64, links: Links) -> io::Result<String> {
    decode_text(read(path, limit, links)?)
}

/// Reads a file that a person wrote for a parser: a deployment, a configuration, a protocol or JSON.
///
/// Every kind of line end becomes `\n`.
pub fn read_document(path: &Path, limit: u64) -> io::Result<String> {
    read_text(path, limit, Links::Followed).map(document)
}

fn document(text: String) -> String {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text }
}

/// Encodes a new version of a [document](read_document) like the file's content `before`.
pub(crate) fn in_style_of(before: &[u8], text: &str) -> Vec<u8> {
    let Ok(stored) = decode_text(before.to_vec()) else { return text.into() };
    let text = with_line_ends_of(&stored, text);
    let Some((encoding, _)) = Encoding::for_bom(before) else { return text.into() };
    let marked = format!("\u{feff}{text}");
    // `encoding_rs` writes no UTF-16.
    match encoding {
        _ if encoding == UTF_16LE => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ if encoding == UTF_16BE => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => marked.into(),
    }
}

/// If the number of lines is unchanged, each keeps its own end. Otherwise all end like the first.
fn with_line_ends_of(stored: &str, text: &str) -> String {
    let earlier = document(stored.to_owned());
    if earlier.split('\n').count() != text.split('\n').count() {
        let first = &stored[..line_length(stored)];
        let end = ["\r\n", "\r"].into_iter().find(|end| first.ends_with(end));
        return end.map_or_else(|| text.to_owned(), |end| text.replace('\n', end));
    }
    let (mut edited, mut rest) = (String::new(), stored);
    for (old, new) in earlier.split('\n').zip(text.split('\n')) {
        let (line, later) = rest.split_at(line_length(rest));
        edited.extend([new, line.strip_prefix(old).unwrap_or_default()]);
        rest = later;
    }
    edited + rest
}

/// The length of the first line, with its end.
fn line_length(text: &str) -> usize {
    text.find(['\r', '\n']).map_or(text.len(), |at| at + if text[at..].starts_with("\r\n") { 2 } else { 1 })
}

/// Decodes UTF-8, or the encoding that a byte order mark names. The mark is dropped; nothing else changes.
///
/// An error never repeats the content, which may be a secret.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let text = match Encoding::for_bom(&bytes) {
        Some((encoding, mark)) => encoding
            .decode_without_bom_handling_and_without_replacement(&bytes[mark..])
            .ok_or_else(|| undecodable(&format!("it is marked as {}, but has other bytes", encoding.name())))?
            .into_owned(),
        // The text keeps the buffer, which may be large.
        None => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            undecodable(&format!("line {line} has another encoding, such as Windows-1252, or is binary data"))
        })?,
    };
    if text.contains('\0') {
        return Err(undecodable("it has null bytes, as UTF-32 has, or UTF-16 without a byte order mark"));
    }
    Ok(text)
}

fn undecodable(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("it is not UTF-8 text: {cause}; save it as UTF-8"))
}

/// The text, or its start and its end if it has more than `limit` characters.
pub fn abridge(text: &str, limit: usize) -> Cow<'_, str> {
    if text.chars().nth(limit).is_none() {
        return Cow::Borrowed(text);
    }
    let head = text.char_indices().nth(limit / 2).map_or(0, |(at, _)| at);
    let tail = text.char_indices().rev().take(limit / 2).last().map_or(text.len(), |(at, _)| at);
    Cow::Owned(format!("{}…{}", &text[..head], &text[tail..]))
}

/// A value as an error message quotes it.
pub(crate) fn quoted(value: &str) -> String {
    format!("`{}`", abridge(value, QUOTED_CHARS))
}

/// A parser's `message` about the byte at `offset`, with its line and column and a short excerpt.
///
/// If the line has a character that only looks like ASCII, a hint names it.
pub fn syntax_error(text: &str, offset: usize, message: &str) -> String {
    let (before, after) = text.split_at(text.floor_char_boundary(offset));
    let number = before.split('\n').count();
    let (before, after) =
        (before.rsplit('\n').next().unwrap_or_default(), after.split('\n').next().unwrap_or_default());
    let column = before.chars().count();
    let head: String = before.chars().skip(column.saturating_sub(CONTEXT_CHARS)).collect();
    let tail: String = after.chars().take(CONTEXT_CHARS).collect();
    let mut error = format!("line {number}, column {}: {}", column + 1, abridge(message.trim_end(), MESSAGE_CHARS));
    if !(head.trim().is_empty() && tail.trim().is_empty()) {
        error.push_str(&format!("\n  | {head}{tail}\n  | {}^", " ".repeat(head.chars().count())));
    }
    if let Some((character, name)) = tail.chars().chain(head.chars()).find_map(|it| Some((it, lookalike(it)?))) {
        error.push_str(&format!("\nhint: the line has {name} (U+{:04X}); retype it in ASCII", u32::from(character)));
    }
    if message.contains("escape") {
        error.push_str("\nhint: a backslash in a string starts an escape; separate directories with `/`");
    }
    error
}

/// Like [`syntax_error`] for JSON. `line` and `column` count from 1, the column in bytes.
pub fn json_error(text: &str, line: usize, column: usize, message: &str) -> String {
    if text.trim().is_empty() {
        return "the file is empty".to_owned();
    }
    let start: usize = text.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();
    let offset = text.floor_char_boundary(start + column.saturating_sub(1));
    let message = message.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(message);
    let before = text[..offset].trim_end();
    if before.ends_with(',') && text[offset..].starts_with(['}', ']']) {
        return syntax_error(text, before.len() - 1, "trailing comma")
            + "\nhint: JSON allows no comma before `}` or `]`; remove it";
    }
    let hint = match text[offset..].chars().next() {
        Some('/' | '#') => "\nhint: JSON has no comments; remove it",
        Some('\'') => "\nhint: JSON strings are written in double quotes",
        _ => "",
    };
    syntax_error(text, offset, message) + hint
}

/// The name of a character that word processors, web pages and input methods put in place of an ASCII one.
fn lookalike(character: char) -> Option<&'static str> {
    Some(match character {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => "an invisible character",
        '\u{2018}'..='\u{201f}' | '«' | '»' => "a typographic (curly) quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ if character.is_whitespace() && !character.is_ascii() => "a non-ASCII space",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        let text = "name = \"Zoë 🙂\"\r\n";
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.into(), marked.into_bytes(), little, big] {
            assert_eq!(decode_text(bytes).expect("text"), text);
        }
    }

    #[test]
    fn another_encoding_is_named_with_its_line() {
        let error = decode_text(b"a = 1\n# Zo\xeb\n".to_vec()).expect_err("Latin-1").to_string();
        assert!(error.contains("line 2") && error.contains("save it as UTF-8") && !error.contains("Zo"), "{error}");
        assert!(decode_text(vec![0xff, 0xfe, 0]).is_err());
    }

    #[test]
    fn a_wide_encoding_that_is_not_read_is_named() {
        for bytes in [&b"a\0b\0"[..], b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decode_text(bytes.to_vec()).expect_err("wide").to_string().contains("UTF-32 has, or UTF-16"));
        }
    }

    #[test]
    fn line_ends_keep_line_numbers() {
        assert_eq!(document("a\r\nb\rc\n".to_owned()), "a\nb\nc\n");
    }

    #[test]
    fn a_syntax_error_is_short_and_names_lookalikes() {
        let text = format!("a = 1\nb = {0}\u{a0}{0}", "é".repeat(500_000));
        let error = syntax_error(&text, text.find('\u{a0}').expect("present"), &text);
        assert!(error.starts_with("line 2, column 500005: ") && error.contains("no-break space"), "{error}");
        assert!(error.chars().count() < 1_000);
        assert!(
            json_error("{\"a\": 1,\n}", 2, 1, "key must be a string").starts_with("line 1, column 8: trailing comma")
        );
        assert!(json_error("// c\n{}", 1, 1, "expected value at line 1 column 1").contains("no comments"));
    }
}
