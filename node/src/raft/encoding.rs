//! The encoding of Raft's values on disk and between nodes.
//!
//! openraft's types change between its releases, so it is built without serde. Each value is converted to a layout of
//! this module instead: [`log`] has what is both stored and sent, and [`messages`] the requests and responses.
//!
//! Invariant: a layout never changes. Fields and variants are encoded by position, and `tests/formats.rs` pins the bytes.

mod log;
pub(super) mod messages;

use rekindle_proto::payload::{Format, PayloadError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value with a fixed layout.
pub(crate) trait Encoded {
    type Layout: Serialize + DeserializeOwned;

    fn to_layout(&self) -> Self::Layout;

    fn from_layout(layout: Self::Layout) -> Self;
}

pub(super) fn encode(format: Format, value: &impl Encoded) -> Vec<u8> {
    format.encode(&value.to_layout())
}

pub(super) fn decode<T: Encoded>(format: Format, bytes: &[u8]) -> Result<T, PayloadError> {
    format.decode(bytes).map(T::from_layout)
}

/// For fields with `#[serde(with = "encoding")]`.
pub(super) fn serialize<S: Serializer>(value: &impl Encoded, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_layout().serialize(serializer)
}

/// For fields with `#[serde(with = "encoding")]`.
pub(super) fn deserialize<'de, T: Encoded, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::Layout::deserialize(deserializer).map(T::from_layout)
}

impl<T: Encoded> Encoded for Option<T> {
    type Layout = Option<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(T::to_layout)
    }

    fn from_layout(layout: Self::Layout) -> Self {
        layout.map(T::from_layout)
    }
}
