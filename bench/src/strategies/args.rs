//! Flags of `rekindle bench strategies`.

use std::path::PathBuf;

use clap::Args;

use super::Kind as Workload;

/// `bench strategies`
#[derive(Debug, Args)]
pub struct BenchStrategies {
    /// What is played; everything if nothing is named
    #[arg(value_name = "WORKLOAD")]
    pub(crate) workload: Vec<Workload>,
    /// How many workers crash in a run; may be given several times; 0 to 8 without it
    #[arg(long)]
    pub(crate) crashes: Vec<usize>,
    /// Runs of each workload with as many crashes, under each strategy
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) runs: u16,
    /// Which crashes: the same seed, the same crashes
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Milliseconds of one unit of work, of which a workload has about thirty, one after the other; may be given several times
    #[arg(long, default_values_t = [10])]
    pub(crate) unit: Vec<u64>,
    /// How often a workload is played in one session, one time after the other
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub(crate) length: u16,
    /// Folder for every run as CSV, and for the plots
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: Option<PathBuf>,
}
