//! Defines `Payload`, a value as bytes with a content type, and the traits `Encode` and `Decode` that convert to and from it.

pub(crate) mod canonical;
pub(crate) mod fields;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::fields::Mismatch;
use crate::error::{Error, ErrorKind};
use crate::json;

const JSON: &str = "application/json";
/// Large values go to the blob store, and the cluster rejects them if it has none.
pub(crate) const VALUE_BYTES: usize = 256 << 20;

/// An integer below 2^48.
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> u64 {
    blake3::hash(bytes.as_ref()).as_bytes()[..6].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}
pub(crate) const STREAM_BYTES: usize = 4 << 20;

/// An encoded value. Use it in place of a serde type to pass bytes unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    /// A media type. Empty for "no value".
    pub content_type: String,
    /// The encoded value.
    pub data: Bytes,
}

impl Payload {
    /// Raw bytes, which other SDKs receive as their type for bytes.
    pub fn bytes(data: impl Into<Bytes>) -> Self {
        Payload { content_type: "application/octet-stream".to_owned(), data: data.into() }
    }

    /// Decodes the value. "No value" decodes as `()` or `None`.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the payload is not JSON or does not match `T`.
    pub fn decode<T: Decode>(&self) -> Result<T, Error> {
        T::decode(self)
    }

    /// An empty text is "no value".
    pub(crate) fn from_json(text: &str) -> Self {
        let content_type = if text.is_empty() { "" } else { JSON };
        Payload { content_type: content_type.to_owned(), data: text.to_owned().into() }
    }

    pub(crate) fn within(self, limit_bytes: usize, what: &str) -> Result<Self, Error> {
        if self.data.len() <= limit_bytes {
            return Ok(self);
        }
        let (size, limit) = (self.data.len(), limit_bytes >> 20);
        let remedy = "store the data elsewhere and pass a reference";
        Err(Error::new(ErrorKind::Limit, format!("{what} has {size} bytes, but the limit is {limit} MiB; {remedy}")))
    }
}

/// A value that can be sent: a [`Payload`], or any [`Serialize`] type, which travels as JSON.
///
/// `()` and `None` are "no value". A value that JSON would change is rejected: NaN, infinity, `Some(None)`, and integers
/// beyond 64 bits. A message must encode identically on replay, so use `BTreeMap` in place of `HashMap`.
pub trait Encode {
    /// Encodes the value.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value would not come back equal.
    fn encode(&self) -> Result<Payload, Error>;

    /// The value as a replay compares it.
    #[doc(hidden)]
    fn compared(&self) -> Option<serde_json::Value> {
        Some(digest(self.encode().ok()?.data).into())
    }
}

/// A value that can be received: a [`Payload`], or any [`DeserializeOwned`] type.
pub trait Decode: Sized {
    /// Decodes a value.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the payload does not match the type, or if a `serde_json::Value` would round one of its integers.
    fn decode(payload: &Payload) -> Result<Self, Error>;

    /// The fields of the payload that the type ignores, and those that the payload lacks.
    #[doc(hidden)]
    fn mismatch(_: &Payload) -> Mismatch {
        Mismatch::default()
    }
}

impl Encode for Payload {
    fn encode(&self) -> Result<Payload, Error> {
        Ok(self.clone())
    }
}

impl Decode for Payload {
    fn decode(payload: &Payload) -> Result<Self, Error> {
        Ok(payload.clone())
    }
}

impl<T: Serialize + ?Sized> Encode for T {
    fn compared(&self) -> Option<serde_json::Value> {
        canonical::to_value(self).ok()
    }

    fn encode(&self) -> Result<Payload, Error> {
        match json::check_readable(self).and_then(|()| json::to_vec(self)) {
            Ok(text) if text == b"null" => Ok(Payload::default()),
            Ok(text) => Ok(Payload { content_type: JSON.to_owned(), data: text.into() }),
            Err(error) => Err(Error::new(ErrorKind::Payload, format!("cannot encode the value: {error}"))),
        }
    }
}

impl<T: DeserializeOwned> Decode for T {
    fn mismatch(payload: &Payload) -> Mismatch {
        fields::mismatch::<T>(&payload.data)
    }

    fn decode(payload: &Payload) -> Result<Self, Error> {
        let invalid = |cause: &dyn std::fmt::Display| {
            Error::new(ErrorKind::Payload, format!("expected a `{}`: {cause}", std::any::type_name::<T>()))
        };
        let media_type = payload.content_type.split(';').next().unwrap_or_default().trim();
        let text: &[u8] = match media_type {
            "" => b"null",
            _ if media_type.eq_ignore_ascii_case(JSON) || media_type.ends_with("+json") => &payload.data,
            _ => return Err(invalid(&format_args!("the payload is {media_type}; decode it as a `Payload`"))),
        };
        // Tracking the path is slow, so only a failure is decoded again with it.
        let value = serde_json::from_slice(text).map_err(|error| {
            match serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(text)) {
                Err(located) => invalid(&located),
                Ok(_) => invalid(&error),
            }
        })?;
        match fields::rounded_integer::<T>(text) {
            Some(digits) => Err(invalid(&format_args!(
                "an integer with the digits {digits} does not fit in 64 bits, and would be rounded; send it as a string, or give it a field of the type `i128` or `u128`"
            ))),
            None => Ok(value),
        }
    }
}

/// A duration as the cluster counts it: rounded up, and small enough to add to a time.
pub(crate) fn milliseconds(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).min(1 << 50)
}
