//! Flags of `rekindle bench messages`.

use std::path::PathBuf;

use clap::Args;
use rekindle_client::parse::retention;
use rekindle_protocol::recovery::policy::Retention;

/// `bench messages`
#[derive(Debug, Args)]
pub struct BenchMessages {
    /// Rounds of a question and its answer, for each row
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rounds: u64,
    /// Length of the payloads; may be given several times
    #[arg(long, default_values_t = [100, 100_000])]
    pub(crate) bytes: Vec<usize>,
    /// What is kept of messages; may be given several times
    #[arg(long, value_parser = retention, default_values = ["volatile", "retained", "durable"])]
    pub(crate) retention: Vec<Retention>,
    /// Kill the worker that answers each time that it has done so many more events
    #[arg(long, default_value_t = 0)]
    pub(crate) crash_every: u64,
    /// Questions that are asked before the answers are heard; may be given several times
    #[arg(long, default_values_t = [1], value_parser = clap::value_parser!(u64).range(1..=1_000))]
    pub(crate) under_way: Vec<u64>,
    /// Let each of the two have an agent of its own, and compare them with plain gRPC calls
    #[arg(long)]
    pub(crate) apart: bool,
    /// Folder for the memory, the disk and the recoveries of each row over time, as CSV and as a picture
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: Option<PathBuf>,
}
