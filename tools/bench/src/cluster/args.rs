//! Flags of `rekindle-bench cluster`.

use std::path::PathBuf;

use clap::Args;

use super::Operation;

/// `rekindle-bench cluster`
#[derive(Debug, Args)]
pub(crate) struct BenchCluster {
    /// Operations to measure (default: all)
    #[arg(value_name = "WHAT")]
    pub(crate) what: Vec<Operation>,
    /// Number of concurrent clients, each with one request in flight; can be repeated
    #[arg(long, default_values_t = [1, 16, 64, 256, 1_024], value_parser = clients)]
    pub(crate) clients: Vec<usize>,
    /// Duration of each measurement in each round, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    /// Number of rounds; each round measures Rekindle, then etcd
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// Number of leader kills per system, and of Rekindle leadership transfers, in the final failover test
    #[arg(long, default_value_t = 5)]
    pub(crate) kills: u16,
    /// Name or path of the etcd executable
    #[arg(long, value_name = "PROGRAM", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Directory for the results as CSV, text and an SVG chart
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

fn clients(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(clients @ 1..=10_000) => Ok(clients),
        _ => Err("expected a number from 1 to 10000".to_owned()),
    }
}
