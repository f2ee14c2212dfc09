//! Flags of `rekindle bench cluster`.

use std::path::PathBuf;

use clap::Args;

use super::What;

/// `bench cluster`
#[derive(Debug, Args)]
pub struct BenchCluster {
    /// What is asked; everything if nothing is named
    #[arg(value_name = "WHAT")]
    pub(crate) what: Vec<What>,
    /// Clients that ask at the same time, each again as soon as it is answered; may be given several times
    #[arg(long, default_values_t = [1, 16, 64, 256, 1_024], value_parser = clients)]
    pub(crate) clients: Vec<usize>,
    /// For how long each, in each round
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    /// Rounds, in each of which the two take turns
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) rounds: u16,
    /// How often the leader is killed at the end
    #[arg(long, default_value_t = 5)]
    pub(crate) kills: u16,
    /// The program of etcd
    #[arg(long, value_name = "PROGRAM", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Folder for the figures as CSV and as text, and for a picture
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: Option<PathBuf>,
}

fn clients(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(clients @ 1..=10_000) => Ok(clients),
        _ => Err("a number from 1 to 10000".to_owned()),
    }
}
