//! The leader's side of attached workers: which roles they may run, which sessions wait for them, and the sessions that are reserved for one.

pub(crate) mod awaited;
pub(crate) mod claims;
pub(crate) mod runs;
pub(crate) mod status;
