//! A message that a worker has received.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Error;

/// A message from a peer.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Message {
    /// The role that sent it.
    pub from: String,
    /// Its label.
    pub label: String,
    /// What the sender gave.
    #[serde(default)]
    pub payload: Value,
}

impl Message {
    /// The payload as a `T`.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, Error> {
        serde_json::from_value(self.payload).map_err(|source| Error::Decode {
            what: format!("the payload of `{}` from {}", self.label, self.from),
            source,
        })
    }

    /// The payload as a `T`, if the message has this label.
    pub fn expect<T: DeserializeOwned>(self, label: &str) -> Result<T, Error> {
        if self.label != label {
            return Err(Error::UnexpectedLabel { expected: label.to_owned(), from: self.from, label: self.label });
        }
        self.decode()
    }
}
