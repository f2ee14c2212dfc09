//! Carries a page of the history that exceeds one message between nodes. One entry can rewrite any number of records, and a page holds at
//! least one whole entry.
//!
//! The follower joins the fragments in memory, so it stores the page as if that had arrived in one piece.

use std::io;

use bytes::Bytes;
use rekindle_proto::payload::Format;
use serde::{Deserialize, Serialize};

use crate::net::MESSAGE_LIMIT;
use crate::storage::corrupt;
use crate::storage::entry_bytes::EntryBytes;

/// The first byte of a fragment. Lower versions are whole pages.
pub(super) const VERSION: u8 = 3;
const FRAGMENT: Format = Format::wire("history records", VERSION);
/// Release 0.8.0 knows no fragments, so a page that fits beside the message's header stays whole.
const WHOLE_BYTES: usize = MESSAGE_LIMIT - (1 << 20);
const FRAGMENT_BYTES: usize = 4 << 20;

#[derive(Serialize, Deserialize)]
struct Fragment {
    /// Of the whole page.
    digest: [u8; 32],
    offset: usize,
    is_last: bool,
    data: EntryBytes,
}

/// The messages that carry a page, in order. There is at least one.
pub(crate) fn split(page: Bytes) -> impl Iterator<Item = Bytes> {
    let digest = (page.len() > WHOLE_BYTES).then(|| *blake3::hash(&page).as_bytes());
    let length = if digest.is_some() { page.len() } else { 1 };
    (0..length).step_by(FRAGMENT_BYTES).map(move |offset| {
        let Some(digest) = digest else { return page.clone() };
        let end = page.len().min(offset + FRAGMENT_BYTES);
        let data = EntryBytes(page.slice(offset..end));
        FRAGMENT.encode(&Fragment { digest, offset, is_last: end == page.len(), data }).into()
    })
}

/// The beginning of a page.
#[derive(Default)]
pub(super) struct Assembly(Vec<u8>);

impl Assembly {
    /// Returns the page after its last fragment. Fails if a fragment was lost or belongs to another page; the leader then starts again.
    pub(super) fn add(&mut self, message: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Fragment { digest, offset, is_last, data } = FRAGMENT.decode(message).map_err(corrupt)?;
        let mut page = std::mem::take(&mut self.0);
        page.truncate(offset);
        let is_next = page.len() == offset;
        page.extend_from_slice(&data.0);
        if !is_next || (is_last && *blake3::hash(&page).as_bytes() != digest) {
            return Err(io::Error::other("the fragments of a page of the history do not fit together"));
        }
        if is_last {
            return Ok(Some(page));
        }
        self.0 = page;
        Ok(None)
    }
}
