//! Digests the `about=` value of a question, by which an answer counts again for an equal question after a rollback.

use std::mem::take;

use crate::values::payload::Payload;

/// Each level copies its text once.
const MAX_DEPTH: usize = 64;

/// The digest up to feature level 6.
pub(super) fn literal_digest(data: &[u8]) -> String {
    format!("{:.32}", blake3::hash(data).to_hex())
}

/// For JSON, it does not depend on white space or on the order of keys.
pub(crate) fn digest(subject: &Payload) -> String {
    let sorted = (subject.content_type == "application/json").then(|| sort_members(&subject.data)).flatten();
    // The prefix keeps it from matching a literal digest, which would change the rule of level 6.
    format!("~{}", literal_digest(sorted.as_deref().unwrap_or(&subject.data)))
}

/// An array or object whose end is still ahead.
struct Open {
    /// The text of the enclosing member, up to and including the bracket.
    before: Vec<u8>,
    members: Vec<Vec<u8>>,
}

/// Works on the text, because parsing would round numbers and so make different subjects equal.
fn sort_members(json: &[u8]) -> Option<Vec<u8>> {
    let mut open: Vec<Open> = Vec::new();
    let mut text = Vec::new();
    let mut bytes = json.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => copy_string(&mut bytes, &mut text)?,
            b'{' | b'[' if open.len() == MAX_DEPTH => return None,
            b'{' | b'[' => {
                text.push(byte);
                open.push(Open { before: take(&mut text), members: Vec::new() });
            }
            b',' => open.last_mut()?.members.push(take(&mut text)),
            b'}' | b']' => {
                let Open { before, mut members } = open.pop()?;
                members.push(text);
                if byte == b'}' {
                    members.sort_unstable();
                }
                text = before;
                text.extend(members.join(&b','));
                text.push(byte);
            }
            _ if byte.is_ascii_whitespace() => {}
            _ => text.push(byte),
        }
    }
    open.is_empty().then_some(text)
}

/// Copies a string whose opening quote has been read.
fn copy_string(bytes: &mut impl Iterator<Item = u8>, text: &mut Vec<u8>) -> Option<()> {
    text.push(b'"');
    loop {
        let byte = bytes.next()?;
        text.push(byte);
        match byte {
            b'"' => return Some(()),
            b'\\' => text.push(bytes.next()?),
            _ => {}
        }
    }
}
