//! Flags of `rekindle bench messages`.

use std::path::PathBuf;

use clap::Args;
use rekindle_console::parse::retention;
use rekindle_protocol::recovery::policy::Retention;

/// `bench messages`
#[derive(Debug, Args)]
pub struct BenchMessages {
    /// Number of request-response rounds for each table row
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rounds: u64,
    /// Payload size in bytes; can be repeated
    #[arg(long, default_values_t = [100, 100_000])]
    pub(crate) bytes: Vec<usize>,
    /// Message retention level; can be repeated
    #[arg(long, value_parser = retention, default_values = ["volatile", "retained", "durable"])]
    pub(crate) retention: Vec<Retention>,
    /// Crash the responding worker at this interval, in events; 0 disables crashes
    #[arg(long, default_value_t = 0)]
    pub(crate) crash_every: u64,
    /// Number of requests sent before waiting for their responses; can be repeated
    #[arg(long = "in-flight", alias = "under-way", value_name = "N", default_values_t = [1])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(crate) under_way: Vec<u64>,
    /// Run each worker on its own agent, and compare with plain gRPC calls
    #[arg(long)]
    pub(crate) apart: bool,
    /// Directory for each row's memory usage, disk usage and recovery times, as CSV files and an SVG chart
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}
