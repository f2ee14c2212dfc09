//! The client side of Rekindle, shared by the CLI, the web server and the benchmarks.
//!
//! * [`deployment`], [`protocols`], [`parse`]: reading deployment files, protocol files and the values in them.
//! * [`apps`]: app files, code bundles, and app sessions as JSON.
//! * [`start`], [`snapshot`], [`external_role`]: starting a session, from the beginning or from a snapshot.
//! * [`watch`], [`logs`], [`outputs`]: following a session's events, worker logs and outputs.
//! * [`preflight`]: checking that a deployment's workers can start on this machine.
//! * [`recovery_cost`]: comparing a recovery with fixed restart strategies.
//! * [`views`]: the JSON representations of the cluster and its sessions.
//! * [`families`]: showing the members of a role family as one.
//! * [`terminal`], [`exit`], [`runtime`]: output, error reports and signal handling for command-line programs.

pub mod apps;
pub mod deployment;
pub mod exit;
pub mod external_role;
pub mod families;
mod job_directory;
pub mod logs;
pub mod outputs;
pub mod parse;
pub mod preflight;
pub mod protocols;
pub mod recovery_cost;
pub mod runtime;
pub mod snapshot;
pub mod start;
pub mod terminal;
pub mod views;
pub mod watch;
