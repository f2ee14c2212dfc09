//! Declares the subcommands and flags of `rekindle debug`, which collects a cluster's diagnostics for a bug report.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `debug`
#[derive(Subcommand, Debug)]
pub(crate) enum DebugCommand {
    /// Collect the cluster's diagnostics into one archive, to attach to a bug report or support request
    ///
    /// The archive contains each node's status and metrics, and the sessions with their roles and recoveries. The
    /// command also works without a leader; the archive lists any data that was unavailable. It excludes commands, environments,
    /// messages, checkpoints and secrets, but includes the stderr tail of failed workers.
    Bundle(Bundle),
}

/// `debug bundle`
#[derive(Args, Debug)]
pub(crate) struct Bundle {
    /// The archive to create; it must not exist
    #[arg(default_value = "rekindle-bundle.tar.gz")]
    pub(crate) file: PathBuf,
    /// Number of sessions to include in detail: paused or failed ones first, then the newest. The others get one line each
    #[arg(long, default_value_t = 100, value_name = "N")]
    pub(crate) sessions: usize,
    /// Also include the last N log lines of those sessions
    #[arg(long, value_name = "N")]
    pub(crate) logs: Option<u64>,
}
