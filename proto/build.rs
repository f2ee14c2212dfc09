//! Generates the Rust code for the gRPC messages and services from the `.proto` files, in pure Rust: no `protoc` is needed.

use std::error::Error;
use std::path::{Path, PathBuf};

const FILES: [&str; 6] = [
    "proto/rekindle/v1/apps.proto",
    "proto/rekindle/v1/cluster.proto",
    "proto/rekindle/v1/agents.proto",
    "proto/rekindle/v1/channels.proto",
    "proto/rekindle/v1/raft.proto",
    "proto/rekindle/v1/identity.proto",
];

/// Fields for log entries, snapshots and worker messages. They are generated as `Bytes`, so sending them does not copy them.
const SHARED_BYTES: [&str; 9] = [
    ".rekindle.v1.BatchPiece",
    ".rekindle.v1.Payload",
    ".rekindle.v1.DeployRequest",
    ".rekindle.v1.RaftMessage",
    ".rekindle.v1.SnapshotChunk",
    ".rekindle.v1.StoredRecord",
    ".rekindle.v1.SavedPiece",
    ".rekindle.v1.WorkerInput",
    ".rekindle.v1.WorkerOutput",
];

/// Boxed, because each is many times the size of the other variants of its `oneof`.
const LARGE_VARIANTS: [&str; 3] =
    [".rekindle.v1.AppCall.request.start", ".rekindle.v1.AppAnswer.outcome.wait", ".rekindle.v1.FoundSession.kind.app"];

/// Changes to the generated code for which tonic has no option.
const REWRITES: [(&str, &str); 3] = [
    // Services use plain `async fn`. The lifetime bounds that `async_trait` adds disable the compiler's cache, so it would prove in each
    // handler again that the whole state machine is `Send`.
    ("#[async_trait]", "#[trait_variant::make(Send)]"),
    ("self.inner.unary(", "crate::unary::call(&mut self.inner, "),
    ("grpc.unary(method,", "grpc.unary(crate::unary::Method::new(method, req.uri().clone()),"),
];

fn main() -> Result<(), Box<dyn Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).include_imports(true).open_files(FILES)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let mut builder = tonic_prost_build::configure().codec_path("crate::codec::Codec");
    for path in LARGE_VARIANTS {
        builder = builder.boxed(path);
    }
    for path in SHARED_BYTES {
        builder = builder.bytes(path);
    }
    builder.compile_fds(compiler.file_descriptor_set())?;
    rewrite(&out.join("rekindle.v1.rs"))
}

fn rewrite(generated: &Path) -> Result<(), Box<dyn Error>> {
    let mut code = std::fs::read_to_string(generated)?;
    for (old, new) in REWRITES {
        if !code.contains(old) {
            return Err(format!("tonic no longer generates `{old}`; update REWRITES").into());
        }
        code = code.replace(old, new);
    }
    Ok(std::fs::write(generated, code)?)
}
