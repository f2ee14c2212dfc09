//! The wire protocol: generated messages and services, conversions to and from domain types, and errors.
//!
//! * [`v1`]: the code generated from `proto/rekindle/v1`.
//! * [`codec`]: the gRPC codec for its messages.
//! * [`convert`]: requests to commands, state to views.
//! * [`payload`]: the state machine's own values inside `bytes` fields.
//! * [`status`]: request errors as gRPC statuses, and back.

pub mod batches;
pub mod codec;
pub mod convert;
pub mod payload;
pub mod schema;
pub mod status;
mod unary;
pub mod values;

/// Messages and services of `proto/rekindle/v1`.
#[allow(unreachable_pub, clippy::pedantic)]
pub mod v1 {
    tonic::include_proto!("rekindle.v1");

    /// The encoded `google.protobuf.FileDescriptorSet` of this package, including comments.
    pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("descriptors");
}

/// Marks the revisions of deployment files. If the app's name is only that of the file, it holds the file's directory, and otherwise `1`.
pub const DEPLOYMENT_FILE_VARIABLE: &str = "REKINDLE_DEPLOYMENT_FILE";
