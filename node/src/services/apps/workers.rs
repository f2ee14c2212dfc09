//! The leader's side of attached workers: their registration and admission, and the check and the rollout of their versions.

pub(super) mod acceptance;
mod adoption;
pub(crate) mod awaited;
mod borrowing;
pub(super) mod candidates;
pub(super) mod claims;
mod halts;
pub(super) mod promotion;
pub(super) mod registration;
pub(super) mod releases;
pub(super) mod rollout;
pub(super) mod runs;
pub(super) mod shares;
pub(super) mod standings;
pub(crate) mod status;
mod trial_queue;
mod unserved;
