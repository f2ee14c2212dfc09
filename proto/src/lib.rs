//! The wire: generated messages and services, conversions between wire and domain, errors and statuses, the client.
//!
//! * [`v1`]: what is generated from `proto/rekindle/v1`.
//! * [`codec`]: how its messages are written and read.
//! * [`complaints`]: refusals in the log, as often as anybody reads them.
//! * [`convert`]: requests to commands, state to views.
//! * [`payload`]: the state machine's own values inside `bytes` fields.
//! * [`relaying`]: whether a node may pass a call on to the leader.
//! * [`secret`]: by which nodes and local supervisors know each other.
//! * [`server`]: what servers are bounded by.
//! * [`status`]: refusals as gRPC statuses, and back.
//! * [`transport`]: connections, plain or over TLS.
//! * [`client`]: finds the leader, retries, watches.
//! * [`backoff`]: how long to wait before trying again, here and in every crate above.

pub mod backoff;
pub mod client;
pub mod codec;
pub mod complaints;
pub mod convert;
pub mod payload;
pub mod relaying;
pub mod secret;
pub mod server;
pub mod status;
pub mod transport;

/// Messages and services of `proto/rekindle/v1`.
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("rekindle.v1");

    /// All of it as a `google.protobuf.FileDescriptorSet`, with its comments.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");
}
