//! Integration tests of the protocol crate.

mod codegen;
mod frontend;
mod graph;
mod recovery;
