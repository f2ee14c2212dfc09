//! The node's gRPC services, apart from the Raft service.
//!
//! [`cluster`] serves what every cluster needs; [`apps`] and [`deployment`] serve one engine each. Only [`dispatch`] imports
//! [`deployment`].

pub(crate) mod apps;
pub(crate) mod audit;
pub(crate) mod authorization;
mod changes;
pub(crate) mod cluster;
mod deployment;
mod dispatch;
mod hiding;
mod redaction;
pub(crate) mod reflection;
pub(crate) mod relay;
pub(crate) mod replies;
pub(crate) mod server;
mod tunnel;
mod verbs;

/// The maximum message size in either direction. It fits a compiled protocol, a protocol's sources, or a directive with
/// its checkpoint.
pub(crate) const MESSAGE_LIMIT: usize = 16 << 20;

type Answer<T> = Result<tonic::Response<T>, tonic::Status>;
