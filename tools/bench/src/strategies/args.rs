//! Flags of `rekindle-bench strategies`.

use std::path::PathBuf;

use clap::Args;

use super::Kind as Workload;

/// `rekindle-bench strategies`
#[derive(Debug, Args)]
pub(crate) struct BenchStrategies {
    /// Workloads to run (default: all)
    #[arg(value_name = "WORKLOAD")]
    pub(crate) workload: Vec<Workload>,
    /// Number of worker crashes per run; can be repeated (default: 0 to 8)
    #[arg(long)]
    pub(crate) crashes: Vec<usize>,
    /// Number of runs for each combination of workload, unit, crash count and strategy
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) runs: u16,
    /// Random seed; the same seed produces the same crashes
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Duration of one unit of work in milliseconds (a workload's critical path is about 30 units); can be repeated
    #[arg(long, default_values_t = [10])]
    pub(crate) unit: Vec<u64>,
    /// Number of times the workload is repeated within one session
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub(crate) length: u16,
    /// Number of crash points per workload at which an app must get the recovery line of `protocol plan`
    #[arg(long, default_value_t = 10)]
    pub(crate) lines: usize,
    /// Only count the work that apps redo in rollbacks; skip the timed strategies and --lines
    #[arg(long)]
    pub(crate) only_rollbacks: bool,
    /// Repeat the experiments of "Let It Recover" with apps, as `make paper` does. Only the crawler gets more than the lowest --crashes
    #[arg(long, conflicts_with_all = ["only_rollbacks", "lines"])]
    pub(crate) paper: bool,
    /// Run one contender at a time also with long units, which takes longer but keeps them from competing for the CPU
    #[arg(long, requires = "paper")]
    pub(crate) in_turn: bool,
    /// Directory for the results as CSV (one row per run), text and SVG charts
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}
