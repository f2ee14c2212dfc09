//! The `protocol` commands.

mod codegen;
mod families;
mod graph;
mod static_analysis;
