//! The node's gRPC services, apart from the Raft service.
//!
//! [`cluster`] serves what every cluster needs; [`apps`] serves apps and their sessions.

pub(crate) mod apps;
pub(crate) mod audit;
pub(crate) mod authorization;
mod changes;
pub(crate) mod cluster;
mod dispatch;
pub(crate) mod hiding;
mod redaction;
pub(crate) mod reflection;
pub(crate) mod relay;
pub(crate) mod replies;
pub(crate) mod server;
mod tunnel;
mod verbs;

/// The maximum message size in either direction. It fits a bundle of code with its protocol's sources.
pub(crate) const MESSAGE_LIMIT: usize = 16 << 20;

type Answer<T> = Result<tonic::Response<T>, tonic::Status>;
