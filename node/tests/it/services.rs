//! The gRPC services.

mod agents;
mod app_streams;
pub(crate) mod changes;
pub(crate) mod cluster;
mod garbage;
mod hops;
mod lookup;
pub(crate) mod permissions;
mod reflection;
