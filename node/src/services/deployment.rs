//! The RPCs for the protocols and sessions of deployment files. That engine is frozen, and gets only fixes.

pub(super) mod commands;
mod describe;
pub(super) mod logs;
mod prepare;
pub(super) mod sessions;
pub(super) mod watch;
