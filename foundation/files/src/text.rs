//! The reader for text files, and error messages that point into them.

use std::borrow::Cow;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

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
/// Every kind of line end becomes `\n`, and a Markdown code fence around the content is dropped. Line numbers do not change.
pub fn read_document(path: &Path, limit: u64) -> io::Result<String> {
    let text = read_text(path, limit, Links::Followed).map_err(|error| explain_missing(path, error))?;
    Ok(document(text))
}

fn document(text: String) -> String {
    let text = if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text };
    without_fence(&text).unwrap_or(text)
}

/// Encodes a new version of a [document](read_document) like the file's content `before`.
pub(crate) fn in_style_of(before: &[u8], text: &str) -> Vec<u8> {
    let Ok(stored) = decode_text(before.to_vec()) else { return text.into() };
    let mut text = with_line_ends_of(&stored, text);
    if let [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = before {
        text.insert(0, '\u{feff}');
    }
    match before {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, 1..=0x7f, 0, ..] => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => text.into(),
    }
}

/// If the number of lines is unchanged, each keeps its own end, and a code fence stays. Otherwise all end like the first.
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

/// Decodes UTF-8, or UTF-16 as Windows tools write it. A byte order mark is dropped; nothing else changes.
///
/// An error never repeats the content, which may be a secret.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(undecodable("it is UTF-32")),
        [0xff, 0xfe, ..] | [1..=0x7f, 0, 1..=0x7f, 0, ..] => utf16(&bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, 1..=0x7f, ..] => utf16(&bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            undecodable(&format!("line {line} has another encoding, such as Windows-1252, or is binary data"))
        })?,
    };
    Ok(if text.starts_with('\u{feff}') { text.trim_start_matches('\u{feff}').to_owned() } else { text })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
    text.ok().filter(|_| rest.is_empty()).ok_or_else(|| undecodable("it starts as UTF-16, but is not valid UTF-16"))
}

fn undecodable(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("it is not UTF-8 text: {cause}; save it as UTF-8"))
}

/// The text with empty lines in place of the code fence around it, if it has one.
fn without_fence(text: &str) -> Option<String> {
    let blank = &text[..text.len() - text.trim_start().len()];
    let (_language, rest) = text.trim().strip_prefix("```")?.split_once('\n')?;
    Some(format!("{blank}\n{}", rest.strip_suffix("```")?))
}

/// Adds the likely cause to "not found": the path was written for a system that treats names differently.
fn explain_missing(path: &Path, error: io::Error) -> io::Error {
    if error.kind() != ErrorKind::NotFound {
        return error;
    }
    let hint = if path.to_string_lossy().contains('\\') {
        Some("separate directories with `/`, not `\\`".to_owned())
    } else {
        similar_name(path).map(|name| format!("there is a file `{name}`; letter case and spaces matter in file names"))
    };
    match hint {
        Some(hint) => io::Error::new(error.kind(), format!("{error}\nhint: {hint}")),
        None => error,
    }
}

fn similar_name(path: &Path) -> Option<String> {
    let given = path.file_name()?.to_str()?;
    let wanted = given.trim().to_lowercase();
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut names = fs::read_dir(directory).ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.find(|name| name != given && name.to_lowercase() == wanted)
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

    fn document(bytes: &[u8]) -> io::Result<String> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        fs::write(&path, bytes).expect("writable");
        read_document(&path, 1 << 10)
    }

    #[test]
    fn every_usual_encoding_gives_the_same_text() {
        let text = "name = \"Zoë 🙂\"\r\n";
        for text in [text.to_owned(), format!("\u{feff}{text}")] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.clone().into_bytes(), little, big] {
                assert_eq!(decode_text(bytes).expect("text"), "name = \"Zoë 🙂\"\r\n");
            }
        }
    }

    #[test]
    fn another_encoding_is_named_with_its_line() {
        let error = decode_text(b"a = 1\n# Zo\xeb\n".to_vec()).expect_err("Latin-1").to_string();
        assert!(error.contains("line 2") && error.contains("save it as UTF-8") && !error.contains("Zo"), "{error}");
        assert!(decode_text(vec![0xff, 0xfe, 0]).is_err());
    }

    #[test]
    fn line_ends_and_code_fences_keep_line_numbers() {
        assert_eq!(document(b"a\r\nb\rc\n").expect("text"), "a\nb\nc\n");
        assert_eq!(document(b"\n```toml\r\na = 1\r\n```\r\n").expect("text"), "\n\na = 1\n");
    }

    #[test]
    fn a_missing_file_is_explained() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("Job.scr"), "").expect("writable");
        let error = |name| read_document(&directory.path().join(name), 1).expect_err("missing").to_string();
        assert!(error("job.scr ").contains("`Job.scr`"));
        assert!(error("sub\\job.scr").contains("with `/`"));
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
