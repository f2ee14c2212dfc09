//! The leader's use of the blob store, which it reaches through agents: large values, the archive, and the blobs of a restored cluster.

pub(super) mod archive;
pub(super) mod inheritance;
pub(crate) mod stores;
pub(crate) mod values;
