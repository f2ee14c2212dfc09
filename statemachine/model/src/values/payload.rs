//! Defines the form in which inputs, results and other values of users are stored: opaque bytes with a content type.

use std::fmt;

use ::bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits;
use crate::reply::Refusal;

pub const JSON: &str = "application/json";
/// The content type of the placeholder that a token without access to values gets for a payload.
pub const HIDDEN: &str = "application/vnd.rekindle.hidden";
/// The placeholder that it gets for a text.
pub const HIDDEN_TEXT: &str = "[hidden]";

/// A parameter of a content type: the value begins with a credential of its worker, so no preview shows it.
pub const CREDENTIAL: &str = ";credential";
/// A parameter of a content type: asterisks stand for declared secrets in the value, and the rest of the parameter says for which.
pub const SECRETS: &str = ";secrets=";

/// Splits the parameter [`SECRETS`] off a content type. Returns the rest, and the parameter's value.
pub fn split_secrets(content_type: &str) -> Option<(String, &str)> {
    let (before, rest) = content_type.split_once(SECRETS)?;
    let (value, after) = rest.split_at(rest.find(';').unwrap_or(rest.len()));
    Some((format!("{before}{after}"), value))
}

/// Whether a content type is JSON. Its parameters tell the SDK that wrote them what JSON cannot say, such as the zones of times.
pub fn is_json(content_type: &str) -> bool {
    content_type.split(';').next() == Some(JSON)
}

/// A value of an application. The default is "no value".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload {
    pub content_type: String,
    #[serde(serialize_with = "write_bytes", deserialize_with = "read_bytes")]
    pub data: Bytes,
}

impl Payload {
    pub fn json(text: impl Into<String>) -> Self {
        Payload { content_type: JSON.to_owned(), data: text.into().into() }
    }

    pub fn size(&self) -> usize {
        self.content_type.len() + self.data.len()
    }

    /// Refuses a value that is too large even for the blob store. `what` names it in the message.
    pub fn check(&self, what: &str) -> Result<(), Refusal> {
        self.check_within(what, limits::BLOB_BYTES)
    }

    /// Refuses a value that is too large for the log.
    pub fn check_inline(&self, what: &str) -> Result<(), Refusal> {
        self.check_within(what, limits::VALUE_BYTES)
    }

    fn check_within(&self, what: &str, limit: usize) -> Result<(), Refusal> {
        if self.data.len() > limit {
            let (size, mib) = (self.data.len(), limit >> 20);
            return Err(Refusal::Limit(format!(
                "{what} has {size} bytes, and the limit is {limit} ({mib} MiB); store the data elsewhere and pass a reference"
            )));
        }
        if self.content_type.len() > limits::LABEL_BYTES {
            return Err(Refusal::Limit(format!("the content type of {what} exceeds {} bytes", limits::LABEL_BYTES)));
        }
        Ok(())
    }
}

/// The error for a value that is too large for the log, where agents have no blob store.
pub fn without_store(what: &str, bytes: usize) -> String {
    format!(
        "{what} has {bytes} bytes, and without a blob store the limit is {} MiB\n\
         hint: start every agent with the same `--blobs file:///DIRECTORY` or `--blobs s3://BUCKET/PREFIX`",
        limits::VALUE_BYTES >> 20
    )
}

pub(crate) fn write_bytes<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

pub(crate) fn read_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    struct Copy;

    impl Visitor<'_> for Copy {
        type Value = Bytes;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Bytes, E> {
            Ok(Bytes::copy_from_slice(bytes))
        }
    }

    deserializer.deserialize_bytes(Copy)
}

/// The text, cut to [`limits::TEXT_BYTES`].
pub fn truncated(mut text: String) -> String {
    if text.len() > limits::TEXT_BYTES {
        text.truncate(text.floor_char_boundary(limits::TEXT_BYTES - '…'.len_utf8()));
        text.push('…');
    }
    text
}
