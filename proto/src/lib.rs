//! The wire: generated messages and services, conversions between wire and domain, errors and statuses.
//!
//! * [`v1`]: what is generated from `proto/rekindle/v1`.
//! * [`codec`]: how its messages are written and read.
//! * [`convert`]: requests to commands, state to views.
//! * [`payload`]: the state machine's own values inside `bytes` fields.
//! * [`status`]: refusals as gRPC statuses, and back.

pub mod batches;
pub mod codec;
pub mod convert;
pub mod payload;
pub mod status;
pub mod values;

/// Messages and services of `proto/rekindle/v1`.
#[allow(unreachable_pub, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("rekindle.v1");

    /// All of it as a `google.protobuf.FileDescriptorSet`, with its comments.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");
}
