//! Declares the subcommands and arguments of `rekindle-bench`.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::cluster::args::BenchCluster;
use crate::history::BenchHistory;
use crate::load::Kind;
use crate::options::Global;
use crate::strategies::args::BenchStrategies;
use crate::waiting::BenchWaiting;

/// Run benchmarks on this machine, with the `rekindle` binary that is in the same directory as this one.
#[derive(Parser, Debug)]
#[command(name = "rekindle-bench", term_width = 100, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) bench: Bench,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Bench {
    /// Compare the cost of worker crashes under different recovery strategies
    Strategies(BenchStrategies),
    /// Create a data directory with many finished sessions, for `scale.py history`
    #[command(hide = true)]
    History(BenchHistory),
    /// Create a data directory with many waiting sessions, for `scale.py offloading`
    #[command(hide = true)]
    Waiting(BenchWaiting),
    /// Run a worker on pipes for `rekindle-bench strategies`
    #[command(hide = true)]
    Part {
        /// The role to play
        role: String,
        /// JSON file with the workload's steps and planned crashes
        #[arg(long)]
        plan: PathBuf,
    },
    /// Run an app's worker for `rekindle-bench strategies`
    #[command(hide = true)]
    Roles {
        /// The roles of the workload
        roles: Vec<String>,
        /// Make the roles deterministic, and their work recorded steps
        #[arg(long)]
        steps: bool,
    },
    /// Check that a three-node cluster stays stable under heavy load. Exits with status 1 on an election, a failed
    /// commit, or a p99 commit latency above three times both the idle p99 and the disk's own p99
    Load {
        /// Loads to apply, one at a time (default: all)
        #[arg(value_name = "LOAD")]
        kinds: Vec<Kind>,
        /// Duration of each load, in seconds
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
        seconds: u64,
    },
    /// Measure writes, reads and leader failover on a three-node cluster, and compare with etcd if it is installed
    Cluster(BenchCluster),
}
