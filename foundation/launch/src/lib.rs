//! The parts of launching a worker that agents and clients share.
//!
//! * [`python`], [`cache`]: interpreters, dependencies and unpacked code of apps.
//! * [`dotenv`]: `.env` files.
//! * [`json_lines`]: the argument of the JSON-lines adapter.
//! * [`program`]: the path of the `rekindle` binary.

pub mod cache;
pub mod dotenv;
pub mod json_lines;
pub mod program;
pub mod python;

/// A file of a bundle that names the directory in which workers run, if that is not the bundle's root.
pub const WORKING_DIRECTORY_FILE: &str = ".rekindle/working-directory";
