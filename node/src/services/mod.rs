//! What a node offers over gRPC, besides the service between nodes.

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
mod members;
pub(crate) mod observer;
mod prepare;
pub(crate) mod reflection;
pub(crate) mod relay;
pub(crate) mod server;
mod status;
mod tokens;
mod watch;

/// Of one message, either way. A compiled protocol, an order with its checkpoint, or the sources of a protocol fit.
pub(crate) const MESSAGE_LIMIT: usize = 16 << 20;
