//! Masks the tokens of callbacks for callers that may only read: a callback's URL lets its holder change a session.
//!
//! It works on encoded replies, guided by their descriptors, and so covers every text and payload of every method.
//!
//! Invariant: a masked value keeps its length, so its message and its own encoding stay valid.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use rekindle_statemachine::apps::inbox::callback_name;
use rekindle_statemachine::apps::limits::ID_BYTES;
use rekindle_statemachine::ids::SessionId;

use crate::runtime::threads::run_blocking_if_large;
use crate::state::replica::Replica;

const TOKEN_BYTES: usize = 32;
const SEGMENT: &[u8] = b"callbacks";
/// How a path's slashes are written: plainly, in JSON, inside other URLs, and in HTML.
const SLASHES: [&str; 7] = ["/", "\\/", "\\\\/", "%2f", "%252f", "&#x2f;", "&#47;"];
/// The longest session id after three rounds of percent-encoding.
const MAX_ENCODED_ID_BYTES: usize = 7 * ID_BYTES;

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::read);

pub(super) struct Redactor {
    pub(super) replica: Arc<Replica>,
    /// The session that is read. The tokens of its open callbacks are recognised outside a URL too.
    pub(super) session: Option<SessionId>,
}

impl Redactor {
    /// `chunk` holds gRPC messages of the method with this path.
    pub(super) fn redact(&self, path: &str, chunk: Bytes) -> Bytes {
        let shared = self.session.as_ref().and_then(|id| self.replica.state().apps().share(id));
        let is_open = |token: &[u8]| {
            let name = || callback_name(&String::from_utf8_lossy(token));
            shared.as_ref().is_some_and(|(session, _)| session.signals.callback_role(&name()).is_some())
        };
        run_blocking_if_large(chunk.len(), || {
            let mut data = Vec::from(chunk);
            if SCHEMA.visit_replies(path, &mut data, &|value| mask(value, &is_open)).is_none() {
                // A reply that may be damaged is better than one that reveals a token.
                mask(&mut data, &is_open);
            }
            data.into()
        })
    }
}

fn mask(value: &mut [u8], is_open: &dyn Fn(&[u8]) -> bool) {
    for at in 0..value.len() {
        if value[at] == SEGMENT[0]
            && let Some(token) = token_of_path(&value[at..])
        {
            value[at..][token].fill(b'*');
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

/// The token in a text that begins with `callbacks/SESSION/TOKEN`, or as much of it as a preview has kept.
fn token_of_path(text: &[u8]) -> Option<Range<usize>> {
    let has = |at: usize, part: &str| {
        text.get(at..at + part.len()).is_some_and(|it| it.eq_ignore_ascii_case(part.as_bytes()))
    };
    text.strip_prefix(SEGMENT)?;
    let slash = SLASHES.into_iter().find(|slash| has(SEGMENT.len(), slash))?;
    let id = SEGMENT.len() + slash.len();
    let mut places = (id..text.len()).take(MAX_ENCODED_ID_BYTES + 1).take_while(|at| text[*at].is_ascii_graphic());
    let start = places.find(|at| has(*at, slash))? + slash.len();
    let end = start + text[start..].iter().take(TOKEN_BYTES).take_while(|byte| byte.is_ascii_hexdigit()).count();
    let is_cut = has(end, "…") || has(end, "...");
    (is_cut || end - start >= TOKEN_BYTES / 2).then_some(start..end)
}

#[derive(Default)]
struct Schema {
    /// The name of each method's reply type, by the method's path.
    replies: HashMap<String, String>,
    messages: HashMap<String, DescriptorProto>,
}

impl Schema {
    fn read() -> Self {
        let mut schema = Schema::default();
        for file in FileDescriptorSet::decode(rekindle_proto::v1::DESCRIPTORS).unwrap_or_default().file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    schema.replies.insert(path, method.output_type().to_owned());
                }
            }
            schema.add(&format!(".{}", file.package()), &file.message_type);
        }
        schema
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.messages.insert(name, message.clone());
        }
    }

    /// Passes each string and byte string to `visit`. Returns `None` if the data does not match the schema.
    fn visit_replies(&self, path: &str, mut data: &mut [u8], visit: &dyn Fn(&mut [u8])) -> Option<()> {
        while !data.is_empty() {
            let ([_compression, length @ ..], rest) = data.split_first_chunk_mut::<5>()?;
            let (message, rest) = rest.split_at_mut_checked(u32::from_be_bytes(*length) as usize)?;
            self.visit_message(self.replies.get(path)?, message, visit)?;
            data = rest;
        }
        Some(())
    }

    fn visit_message(&self, name: &str, mut data: &mut [u8], visit: &dyn Fn(&mut [u8])) -> Option<()> {
        let fields = &self.messages.get(name)?.field;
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
                Type::Message => self.visit_message(field.type_name(), value, visit)?,
                Type::String | Type::Bytes => visit(value),
                _ => {}
            }
            data = rest;
        }
        Some(())
    }
}
