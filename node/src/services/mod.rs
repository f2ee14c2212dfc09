//! The node's gRPC services, apart from the Raft service.

pub(crate) mod agents;
pub(crate) mod apps;
mod archived;
pub(crate) mod authorization;
mod backup;
mod changes;
pub(crate) mod cluster;
mod commands;
mod describe;
pub(crate) mod identity;
mod logs;
mod lookup;
mod members;
pub(crate) mod observer;
mod prepare;
pub(crate) mod reflection;
pub(crate) mod relay;
pub(crate) mod server;
mod status;
mod tokens;
mod watch;

/// The maximum message size in either direction. It fits a compiled protocol, a protocol's sources, or a directive with
/// its checkpoint.
pub(crate) const MESSAGE_LIMIT: usize = 16 << 20;
