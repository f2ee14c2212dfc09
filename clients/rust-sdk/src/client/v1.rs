//! Includes the generated gRPC messages and client of the `Applications` service.

#![allow(clippy::pedantic, clippy::large_enum_variant, unreachable_pub, dead_code, reason = "generated")]

tonic::include_proto!("rekindle.v1");
