//! Defines the blob name and the small [`Reference`] that take the place of a value which is too large for the log, and which is therefore
//! in the agents' blob store.
//!
//! Invariants
//! * a blob is complete and synced before an entry refers to it;
//! * a name is used once and identifies the entry that will refer to it, so a blob that is garbage stays garbage.
//!
//! The agent writes a report's large values to the store and sends references in their place. Clients' values pass through the leader and
//! an agent. Agents list the store, and delete the blobs that the leader finds unreferenced.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::payload::Payload;
use crate::encoding::bytes;
use crate::ids::{Epoch, Generation, SessionId};
use crate::limits;

/// The content type of a payload that holds a [`Reference`].
pub const REFERENCE: &str = "application/vnd.rekindle.blob";
/// See [`Payload::describes_undo`].
const UNDO: &str = ";undo=";
/// The directory of the values that clients have sent.
const UPLOADS: &str = "uploads";
/// The prefix of the directories of archived history. It is followed by the number of the period in which the segments expire.
const ARCHIVE: &str = "archive-";
pub const ARCHIVE_PERIOD_SECONDS: u64 = 3_600;
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The cluster that wrote it. A cluster that is restored from a backup may have another identity.
    pub cluster: String,
    pub name: Name,
    pub content_type: String,
    pub bytes: u64,
    /// BLAKE3.
    pub hash: [u8; 32],
}

impl Reference {
    pub fn of(payload: &Payload) -> Option<Self> {
        Self::parse(&payload.content_type, &payload.data)
    }

    pub fn parse(content_type: &str, data: &[u8]) -> Option<Self> {
        let body = data.strip_prefix(&[VERSION]).filter(|_| content_type == REFERENCE)?;
        bytes::decode(body).ok().filter(|it: &Self| it.cluster.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    }

    pub fn payload(&self) -> Payload {
        Payload { content_type: REFERENCE.to_owned(), data: bytes::versioned(VERSION, self).into() }
    }

    /// The path in the blob store at which it was written.
    pub fn path(&self) -> String {
        format!("{}/{}", value_directory(&self.cluster), self.name)
    }
}

/// The directory of the blob store in which a cluster keeps its values.
pub fn value_directory(cluster: &str) -> String {
    format!("{cluster}-apps")
}

/// A blob store to which the cluster has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedStore {
    /// As an agent was last given it.
    pub url: String,
    /// The index of the log up to which erased and deleted sessions have no blob left in the store, or 0.
    pub swept: u64,
}

impl Payload {
    /// Whether this step outcome or checkpoint describes compensations, which an instance can run without replaying their steps.
    pub fn describes_undo(&self) -> bool {
        self.content_type.contains(UNDO) || Reference::of(self).is_some_and(|it| it.content_type.contains(UNDO))
    }
}

/// A blob's path within its cluster: a directory and a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Name {
    /// A value from the agent's report with this session, epoch and sequence number.
    Reported { session: Generation, epoch: Epoch, sequence: u64, lifetime: Lifetime, nonce: u64 },
    /// An input or signal for the session whose id has this hash, or a code bundle.
    Uploaded { id: [u8; 16], nonce: u64 },
    /// A segment whose sessions all expire by this second.
    Archived { expires_second: u64, nonce: u64 },
}

impl Name {
    pub fn upload(id: &SessionId, nonce: u64) -> Self {
        Name::Uploaded { id: id_hash(id), nonce }
    }

    /// Whether this directory is worth listing in that second. Segments are many, and none is garbage before its period.
    pub fn may_be_garbage_in(directory: &str, second: u64) -> bool {
        let period = directory.strip_prefix(ARCHIVE).and_then(|period| period.parse::<u64>().ok());
        period.is_none_or(|period| period <= second / ARCHIVE_PERIOD_SECONDS)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name::Reported { session, epoch, sequence, lifetime, nonce } => {
                let lifetime = if lifetime == Lifetime::Journal { "journal" } else { "history" };
                write!(f, "{}/{lifetime}-{}-{sequence}-{nonce:016x}", session.0, epoch.0)
            }
            Name::Uploaded { id, nonce } => write!(f, "{UPLOADS}/{:032x}-{nonce:016x}", u128::from_be_bytes(id)),
            Name::Archived { expires_second, nonce } => {
                write!(f, "{ARCHIVE}{}/{expires_second}-{nonce:016x}", expires_second / ARCHIVE_PERIOD_SECONDS)
            }
        }
    }
}

impl FromStr for Name {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parse = || {
            let (directory, file) = text.split_once('/')?;
            let (file, nonce) = file.rsplit_once('-')?;
            let nonce = u64::from_str_radix(nonce, 16).ok()?;
            if directory == UPLOADS {
                return Some(Name::Uploaded { id: u128::from_str_radix(file, 16).ok()?.to_be_bytes(), nonce });
            }
            if directory.starts_with(ARCHIVE) {
                return Some(Name::Archived { expires_second: file.parse().ok()?, nonce });
            }
            let (lifetime, report) = file.split_once('-')?;
            let (epoch, sequence) = report.split_once('-')?;
            Some(Name::Reported {
                session: Generation(directory.parse().ok()?),
                epoch: Epoch(epoch.parse().ok()?),
                sequence: sequence.parse().ok()?,
                lifetime: if lifetime == "journal" { Lifetime::Journal } else { Lifetime::History },
                nonce,
            })
        };
        parse().filter(|name| name.to_string() == text).ok_or(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lifetime {
    /// Kept while replay needs it.
    Journal,
    /// Kept until the session's history expires, and its parent or child no longer needs it.
    History,
}

impl Lifetime {
    /// The largest value that stays in the log although there is a blob store. Clients can read those without an agent.
    pub fn inline_bytes(self) -> usize {
        match self {
            Lifetime::Journal => limits::INLINE_BYTES,
            Lifetime::History => limits::VALUE_BYTES,
        }
    }
}

pub type IdHash = [u8; 16];

pub fn id_hash(id: &SessionId) -> IdHash {
    prefix(&id.0)
}

pub fn prefix<const N: usize>(text: &str) -> [u8; N] {
    let hash = blake3::hash(text.as_bytes());
    std::array::from_fn(|at| hash.as_bytes()[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_blob_names_are_parsed() {
        let (session, epoch) = (Generation(7), Epoch(2));
        let reported = |lifetime| Name::Reported { session, epoch, sequence: 30, lifetime, nonce: 255 };
        assert_eq!(reported(Lifetime::Journal).to_string(), "7/journal-2-30-00000000000000ff");
        for name in [reported(Lifetime::Journal), reported(Lifetime::History), Name::upload(&SessionId("a".into()), 1)]
        {
            assert_eq!(name.to_string().parse(), Ok(name));
        }
        for other in ["7/notes-2-30-00000000000000ff", "07/journal-2-30-00000000000000ff", "uploads/a-1", "store"] {
            assert_eq!(other.parse::<Name>(), Err(()));
        }
    }

    #[test]
    fn a_segment_is_listed_from_the_hour_of_its_expiry_on() {
        let name = Name::Archived { expires_second: 7_300, nonce: 255 };
        assert_eq!(name.to_string(), "archive-2/7300-00000000000000ff");
        assert_eq!(name.to_string().parse(), Ok(name));
        assert_eq!("archive-1/7300-00000000000000ff".parse::<Name>(), Err(()));
        assert_eq!([7_199, 7_200].map(|second| Name::may_be_garbage_in("archive-2", second)), [false, true]);
        assert!(Name::may_be_garbage_in("uploads", 0) && Name::may_be_garbage_in("7", 0));
    }

    #[test]
    fn a_reference_cannot_leave_the_store() {
        let name = Name::upload(&SessionId("a".into()), 1);
        let of = |cluster: &str| Reference {
            cluster: cluster.into(),
            name,
            content_type: "x".into(),
            bytes: 1,
            hash: [0; 32],
        };
        assert_eq!(Reference::of(&of("0a1b").payload()), Some(of("0a1b")));
        assert_eq!(Reference::of(&of("../etc").payload()), None);
    }
}
