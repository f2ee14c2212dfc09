//! Generates the gRPC client of the `Applications` service from `proto/apps.proto`. No `protoc` is needed.

use std::error::Error;

const PROTO_DIRECTORY: &str = "proto";
const FILE: &str = "apps.proto";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROTO_DIRECTORY}/{FILE}");
    let builder = tonic_prost_build::configure().build_server(false).bytes(".rekindle.v1.Payload");
    Ok(builder.compile_fds(protox::compile([FILE], [PROTO_DIRECTORY])?)?)
}
