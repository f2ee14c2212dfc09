//! Chooses the versions of an app on which new sessions start ([`planning`]), and moves running sessions to other versions ([`migration`]).

mod adoption;
pub(crate) mod borrowing;
mod halts;
pub(super) mod migration;
pub(crate) mod planning;
pub(crate) mod promotion;
pub(crate) mod releases;
pub(crate) mod standings;
mod trial_queue;
mod unserved;
