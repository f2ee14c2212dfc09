//! Holds the answers of an external role that an imported deployment-file session (up to 0.8.0) had stored past its stable line.
//!
//! The other roles repeat their work from that line, and may ask something else this time. An answer is therefore held
//! until the role receives its question again, and a different question withdraws it and all later ones.

use serde::{Deserialize, Serialize};

use crate::journal::Question;
use crate::values::payload::Payload;

/// A message that the role had received, with the signals that followed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedQuestion {
    /// Counts the role's receives from 1.
    pub number: u64,
    /// `None` if the signals were sent in advance.
    pub digest: Option<[u8; 32]>,
    pub answers: Vec<ImportedAnswer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedAnswer {
    pub label: String,
    pub payload: Payload,
}

impl ImportedQuestion {
    /// Whether this message has the same sender, label and payload.
    pub fn equals(&self, question: &Question) -> bool {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&question.from.0.to_be_bytes());
        hasher.update(&(question.label.len() as u64).to_be_bytes());
        hasher.update(question.label.as_bytes());
        hasher.update(&question.payload.data);
        self.digest.is_none_or(|digest| hasher.finalize() == digest)
    }
}
