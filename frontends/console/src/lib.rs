//! The client side of Rekindle, shared by the CLI, the web server and the benchmarks.
//!
//! * [`deployment`], [`protocols`], [`parse`]: reading deployment files, protocol files and the values in them.
//! * [`apps`]: app files and code bundles; [`sessions`]: sessions as JSON and as text.
//! * [`import`]: continuing a deployment session of an earlier release.
//! * [`changes`]: the lines of a watch of many sessions.
//! * [`preflight`]: checking that a deployment's workers can start on this machine.
//! * [`views`]: the JSON representations of the cluster and its agents.
//! * [`families`]: showing the members of a role family as one.
//! * [`terminal`], [`exit`], [`runtime`]: output, error reports and signal handling for command-line programs.

pub mod apps;
pub mod changes;
pub mod deployment;
pub mod exit;
pub mod families;
pub mod import;
mod job_directory;
pub mod parse;
pub mod preflight;
pub mod protocols;
pub mod runtime;
pub mod sessions;
pub mod terminal;
pub mod views;
