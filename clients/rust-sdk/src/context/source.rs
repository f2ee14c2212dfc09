//! Encodes the items that `Context::dispatch` sends to a pool's members, and skips those that were sent before a checkpoint.

use std::iter::Fuse;

use crate::error::{Error, ErrorKind};
use crate::payload::{Encode, Payload};

/// The digest covers so much of each end of an item, which bounds its cost for large items.
const SAMPLE_BYTES: usize = 32 << 10;

/// Encodes the items, and keeps a digest of them, so that a restored role notices if they have changed.
pub(super) struct Source<I> {
    items: Fuse<I>,
    /// Boxed, because its 2 KB would otherwise be part of the role's future.
    hasher: Box<blake3::Hasher>,
}

impl<T: Encode, I: Iterator<Item = T>> Source<I> {
    /// Passes over the items that were sent before a checkpoint, and checks that they have this digest.
    pub(super) fn resume(items: I, sent: usize, digest: Option<&str>) -> Result<Self, Error> {
        let mut source = Source { items: items.fuse(), hasher: Box::default() };
        for _ in 0..sent {
            source.take()?;
        }
        if digest.is_none_or(|digest| digest == source.digest()) {
            return Ok(source);
        }
        let message = format!(
            "`items` must yield the same items on replay, but they differ from the {sent} that `dispatch` sent before \
             its checkpoint; fix their order, for example by sorting them, or produce them in a step"
        );
        Err(Error::new(ErrorKind::Usage, message))
    }

    /// The next item, or `None` at the end.
    pub(super) fn take(&mut self) -> Result<Option<Payload>, Error> {
        let Some(item) = self.items.next() else { return Ok(None) };
        let item = item.encode()?;
        let (head, rest) = item.data.split_at(item.data.len().min(SAMPLE_BYTES));
        let tail = &rest[rest.len().saturating_sub(SAMPLE_BYTES)..];
        self.hasher.update(&(item.data.len() as u64).to_be_bytes()).update(head).update(tail);
        Ok(Some(item))
    }

    /// Identifies the items taken so far, and their order.
    pub(super) fn digest(&self) -> String {
        self.hasher.finalize().to_string()
    }
}
