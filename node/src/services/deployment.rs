//! The RPCs for the protocols and sessions of deployment files.

pub(super) mod commands;
mod describe;
pub(super) mod logs;
mod prepare;
pub(super) mod sessions;
pub(super) mod watch;
