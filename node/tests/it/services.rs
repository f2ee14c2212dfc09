//! The gRPC services.

mod agents;
pub(crate) mod changes;
pub(crate) mod cluster;
mod garbage;
mod hops;
mod lookup;
pub(crate) mod permissions;
mod reflection;
mod streams;
