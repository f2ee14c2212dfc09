//! Journals and checkpoints, recovery lines, and the cuts, rewinds and forks that roll a session back.

mod answers;
pub(crate) mod cuts;
pub(crate) mod earlier;
pub(crate) mod journals;
pub mod plan;
pub(crate) mod preview;
mod reopening;
pub(crate) mod resolutions;
pub(crate) mod revocations;
pub(crate) mod rewind;
pub(crate) mod trace;
pub(crate) mod verification;
pub(crate) mod withdrawals;
