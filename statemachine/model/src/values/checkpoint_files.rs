//! Names and describes a checkpoint that the role of a deployment file has in a blob store. Backups and exports carry these blobs.
//!
//! Invariant: a blob name is used once. A blob never changes, and one that may be deleted is never needed again.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, StoreId};

/// The location and checksum of a large checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// The store that it was written to; other agents may use another one.
    pub store: StoreId,
    /// Its name among those of its role.
    pub name: BlobName,
    /// Its size.
    pub bytes: u64,
    /// BLAKE3 of its bytes.
    pub hash: [u8; 32],
    /// The form in which the worker provided it, and gets it back.
    pub content: Content,
}

/// The name of a role's blob. Names sort in the order in which the log learns of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobName {
    /// The process that saved it.
    pub incarnation: Incarnation,
    /// Numbers that process's blobs from 1.
    pub number: u64,
    /// The role's position.
    pub position: u64,
}

/// The form in which a worker provides its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// As a value in a line.
    Json,
    /// As a file.
    File,
}

impl BlobName {
    /// The name of the checkpoint from which a role starts, at this position. No process saved it: the client that
    /// starts the session stores it once the session has a generation.
    pub fn initial(position: u64) -> Self {
        BlobName { incarnation: Incarnation(0), number: 1, position }
    }
}

impl fmt::Display for BlobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.incarnation, self.number, self.position)
    }
}

impl std::str::FromStr for BlobName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let numbers: Result<Vec<u64>, _> = text.split('-').map(str::parse).collect();
        match numbers.map_err(|_| ())?.as_slice() {
            &[incarnation, number, position] => {
                Ok(BlobName { incarnation: Incarnation(incarnation), number, position })
            }
            _ => Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(incarnation: u64, number: u64, position: u64) -> BlobName {
        BlobName { incarnation: Incarnation(incarnation), number, position }
    }

    #[test]
    fn blob_names_round_trip_as_text() {
        assert_eq!(name(3, 1, 40).to_string(), "3-1-40");
        assert_eq!("3-1-40".parse(), Ok(name(3, 1, 40)));
        for text in ["", "3-1", "3-1-40-2", "3--40", "3-1-40.part", "a-b-c"] {
            assert_eq!(text.parse::<BlobName>(), Err(()), "{text}");
        }
    }
}
