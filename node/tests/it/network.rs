//! Slow and broken links.

mod busy;
mod distance;
pub(crate) mod partition;
pub(crate) mod relays;
