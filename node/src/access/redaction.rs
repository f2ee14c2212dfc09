//! Masks the tokens of callbacks for callers that may only read: a callback's URL lets its holder change a session.
//!
//! It works on encoded replies, guided by their descriptors, and so covers every text and payload of every method.
//!
//! Invariant: a masked value keeps its length, so its message and its own encoding stay valid.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use prost_types::field_descriptor_proto::Type;
use rekindle_model::ids::SessionId;
use rekindle_model::interactions::inbox::callback_name;
use rekindle_model::limits::ID_BYTES;
use rekindle_proto::schema::SCHEMA;
use rekindle_proto::v1::AppAnswer;

use crate::runtime::threads::run_blocking_if_large;
use crate::state::replica::Replica;

const TOKEN_BYTES: usize = 32;
const SEGMENT: &[u8] = b"callbacks";
/// How a slash ends: plainly, as a code in a URL or in JSON, and as an entity of HTML. Further layers only change what precedes this.
const SLASH_ENDS: [&[u8]; 4] = [b"/", b"2f", b"47", b"sol"];
const MAX_SLASH_BYTES: usize = 48;
/// What may close an entity of HTML.
const SEMICOLONS: [&[u8]; 4] = [b";", b"%3b", b"%253b", b"%25253b"];
/// The longest session id after three rounds of percent-encoding.
const MAX_ENCODED_ID_BYTES: usize = 7 * ID_BYTES;

pub(crate) struct Redactor {
    pub(super) replica: Arc<Replica>,
    /// The session that is read. The tokens of its open callbacks are recognised outside a URL too.
    pub(super) session: Option<SessionId>,
}

impl Redactor {
    /// `chunk` holds gRPC messages of the method with this path.
    pub(super) fn redact(&self, path: &str, chunk: Bytes) -> Bytes {
        self.mask_values(chunk, |data, visit| visit_replies(path, data, visit))
    }

    /// Redacts one answer of a stream whose answers concern different sessions.
    pub(crate) fn redact_answer(&self, answer: &AppAnswer) -> Result<AppAnswer, DecodeError> {
        let encoded = answer.encode_to_vec().into();
        AppAnswer::decode(self.mask_values(encoded, |data, visit| visit_message(".rekindle.v1.AppAnswer", data, visit)))
    }

    fn mask_values(&self, chunk: Bytes, walk: impl FnOnce(&mut [u8], &dyn Fn(&mut [u8])) -> Option<()>) -> Bytes {
        let shared = self.session.as_ref().and_then(|id| self.replica.machine().state().apps().share(id));
        let is_open = |token: &[u8]| {
            let name = || callback_name(&String::from_utf8_lossy(token));
            shared.as_ref().is_some_and(|(session, _)| session.signals.has_url(&name()))
        };
        run_blocking_if_large(chunk.len(), || {
            let mut data = Vec::from(chunk);
            if walk(&mut data, &|value| mask(value, &is_open)).is_none() {
                // A reply that may be damaged is better than one that reveals a token.
                mask(&mut data, &is_open);
            }
            data.into()
        })
    }
}

fn mask(value: &mut [u8], is_open: &dyn Fn(&[u8]) -> bool) {
    for at in 0..value.len() {
        if value[at] == SEGMENT[0] && value[at..].starts_with(SEGMENT) {
            mask_path(&mut value[at + SEGMENT.len()..]);
        }
    }
    for word in value.split_mut(|byte| !byte.is_ascii_hexdigit()) {
        // An escape sequence before it, or the next byte of a binary encoding, may look like further digits.
        let Some(surplus @ 0..=4) = word.len().checked_sub(TOKEN_BYTES) else { continue };
        if let Some(start) = (0..=surplus).find(|start| is_open(&word[*start..][..TOKEN_BYTES])) {
            word[start..][..TOKEN_BYTES].fill(b'*');
        }
    }
}

/// Masks the token in a text that begins with `/SESSION/TOKEN`, however its slashes are written.
fn mask_path(text: &mut [u8]) {
    let Some(length) = slash_length(text) else { return };
    let (slash, rest) = text.split_at_mut(length);
    for at in 0..rest.len().min(MAX_ENCODED_ID_BYTES + MAX_SLASH_BYTES) {
        if !rest[at].is_ascii_graphic() || rest[at] == b'"' {
            return;
        }
        if begins_with(&rest[at..], slash) {
            mask_token(&mut rest[at + length..]);
            // A percent-encoded slash may also be part of the session's id.
            if slash[0] != b'%' {
                return;
            }
        }
    }
}

/// The length of the slash at the start of the text, without the semicolon of an entity.
fn slash_length(text: &[u8]) -> Option<usize> {
    text.first().filter(|byte| b"/\\%&".contains(byte))?;
    let end_at = |at: usize| SLASH_ENDS.iter().find(|end| begins_with(&text[at..], end)).map(|end| at + end.len());
    (0..text.len().min(MAX_SLASH_BYTES))
        .take_while(|at| text[*at].is_ascii_hexdigit() || b"/\\%&#;uxXmps".contains(&text[*at]))
        .find_map(end_at)
}

/// Masks the token that follows a slash, or as much of it as a preview has kept.
fn mask_token(text: &mut [u8]) {
    let start = SEMICOLONS.iter().find(|it| begins_with(text, it)).map_or(0, |it| it.len());
    let end = start + text[start..].iter().take(TOKEN_BYTES).take_while(|byte| byte.is_ascii_hexdigit()).count();
    let is_cut = ["…", "..."].iter().any(|dots| text[end..].starts_with(dots.as_bytes()));
    if is_cut || end - start >= TOKEN_BYTES / 2 {
        text[start..end].fill(b'*');
    }
}

fn begins_with(text: &[u8], part: &[u8]) -> bool {
    text.get(..part.len()).is_some_and(|it| it.eq_ignore_ascii_case(part))
}

/// Passes each string and byte string to `visit`. Returns `None` if the data does not match the schema.
fn visit_replies(path: &str, mut data: &mut [u8], visit: &dyn Fn(&mut [u8])) -> Option<()> {
    while !data.is_empty() {
        let ([_compression, length @ ..], rest) = data.split_first_chunk_mut::<5>()?;
        let (message, rest) = rest.split_at_mut_checked(u32::from_be_bytes(*length) as usize)?;
        visit_message(SCHEMA.replies.get(path)?, message, visit)?;
        data = rest;
    }
    Some(())
}

fn visit_message(name: &str, mut data: &mut [u8], visit: &dyn Fn(&mut [u8])) -> Option<()> {
    let fields = &SCHEMA.messages.get(name)?.field;
    while !data.is_empty() {
        let mut unread = &*data;
        let (number, wire_type) = decode_key(&mut unread).ok()?;
        let length = if wire_type == WireType::LengthDelimited {
            usize::try_from(decode_varint(&mut unread).ok()?).ok()?
        } else {
            skip_field(wire_type, number, &mut unread, DecodeContext::default()).ok()?;
            0
        };
        let start = data.len() - unread.remaining();
        let (value, rest) = data[start..].split_at_mut_checked(length)?;
        let field = fields.iter().find(|field| field.number().cast_unsigned() == number)?;
        match field.r#type() {
            Type::Message => visit_message(field.type_name(), value, visit)?,
            Type::String | Type::Bytes => visit(value),
            _ => {}
        }
        data = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    fn masked(text: &str) -> String {
        let mut bytes = Vec::from(text);
        mask(&mut bytes, &|_| false);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    #[test]
    fn a_url_is_masked_under_any_three_layers_of_escapes() {
        let layers: [&[(&str, &str)]; 9] = [
            &[],
            &[("/", "%2F")],
            &[("%", "%25"), ("/", "%2f"), ("\\", "%5C"), ("&", "%26"), ("#", "%23"), (";", "%3B")],
            &[("\\", "\\\\"), ("/", "\\/")],
            &[("\\", "\\\\"), ("/", "\\u002F"), ("&", "\\u0026")],
            &[("\\", "\\\\"), ("/", "\\x2f")],
            &[("&", "&amp;"), ("/", "&#x2F;")],
            &[("&", "&amp;"), ("/", "&#47;")],
            &[("&", "&amp;"), ("/", "&sol;")],
        ];
        let count = layers.len();
        for choice in 0..count.pow(3) {
            let escapes = (0..3).flat_map(|depth| layers[choice / count.pow(depth) % count]);
            let url = format!("/api/v1/callbacks/%3Border%2F47/{TOKEN}?a");
            let text = escapes.fold(url, |text, (from, to)| text.replace(from, to));
            assert_eq!(masked(&text), text.replace(TOKEN, &"*".repeat(TOKEN_BYTES)));
        }
    }

    #[test]
    fn other_paths_stay() {
        for path in ["callbacks/", "callbacks/a/b/", "callbacks2/a/", "callbacks%2Fa b%2F", "callbacks&q=/a/"] {
            for text in [path.to_owned(), format!("{path}{TOKEN}")] {
                assert_eq!(masked(&text), text);
            }
        }
    }
}
