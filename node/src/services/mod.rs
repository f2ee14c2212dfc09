//! The node's gRPC services, apart from the Raft service.
//!
//! [`dispatch`] and [`cluster`] serve nodes, agents, tokens and backups. [`applications`] serves apps, with the handlers in [`sessions`],
//! [`schedules`] and [`workers`]. [`agent_stream`] receives the reports of agents and sends them directives.

pub(crate) mod agent_stream;
pub(crate) mod applications;
mod changes;
pub(crate) mod cluster;
mod dispatch;
pub(crate) mod reflection;
pub(crate) mod relay;
mod schedules;
pub(crate) mod server;
pub(crate) mod sessions;
mod tunnel;
mod workers;

/// The maximum message size in either direction. It fits a bundle of code with its protocol's sources.
pub(crate) const MESSAGE_LIMIT: usize = 16 << 20;

type Answer<T> = Result<tonic::Response<T>, tonic::Status>;
