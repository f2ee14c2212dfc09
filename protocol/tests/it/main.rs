//! Integration tests of the protocol crate.

mod codegen;
mod evolution;
mod frontend;
mod graph;
mod recovery;
