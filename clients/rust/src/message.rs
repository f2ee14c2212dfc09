//! Defines `Message`, which a worker has received from another role, and decodes its payload.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Error;

/// A message from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Message {
    /// The sending role.
    pub from: String,
    /// The message label.
    pub label: String,
    /// The payload; `null` if the message has none.
    #[serde(default)]
    pub payload: Value,
}

impl Message {
    /// Deserializes the payload as a `T`. Returns [`Error::Decode`] if that fails.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, Error> {
        serde_json::from_value(self.payload).map_err(|source| Error::Decode {
            what: format!("the payload of `{}` from {}", self.label, self.from),
            source,
        })
    }

    /// Checks the label, then deserializes the payload as a `T`. Returns [`Error::UnexpectedLabel`] if the message has
    /// a different label, or [`Error::Decode`] if deserialization fails.
    pub fn expect<T: DeserializeOwned>(self, label: &str) -> Result<T, Error> {
        if self.label != label {
            return Err(Error::UnexpectedLabel { expected: label.to_owned(), from: self.from, label: self.label });
        }
        self.decode()
    }
}
