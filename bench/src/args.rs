//! `rekindle bench …`

use std::path::PathBuf;

use clap::Subcommand;

use crate::cluster::args::BenchCluster;
use crate::load::Kind;
use crate::messages::args::BenchMessages;
use crate::strategies::args::BenchStrategies;

/// `bench`
#[derive(Subcommand, Debug)]
pub enum Bench {
    /// Crash one worker again and again, and measure from the crash to the resumed session
    Recovery {
        /// How many crashes to measure
        #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        crashes: u32,
    },
    /// Let two workers ask and answer, and measure the way of the messages, memory, disk, and recoveries on the way
    Messages(BenchMessages),
    /// Crash workers while they play, and compare what that costs by who is restarted
    Strategies(BenchStrategies),
    /// The workers of `bench strategies`
    #[command(hide = true)]
    Part {
        /// What they do
        #[arg(long)]
        plan: PathBuf,
    },
    /// The workers of `bench messages`
    #[command(hide = true)]
    Player {
        /// Rounds to play
        #[arg(long)]
        rounds: u64,
        /// Length of each message's payload
        #[arg(long)]
        bytes: usize,
        /// Kill itself each time that so many more events are done; 0 for never
        #[arg(long)]
        crash_every: u64,
        /// Questions at a time
        #[arg(long)]
        under_way: u64,
        /// File to which the times of rounds are appended
        #[arg(long)]
        times: PathBuf,
    },
    /// Answers the plain calls of `bench messages`
    #[command(hide = true)]
    Echo,
    /// Ask a cluster of three nodes for a lot, and say whether it stays calm: without elections, and with commits that are about as
    /// fast as before. Exits with 1 if it does not
    Load {
        /// What to ask for; everything, one after the other, if nothing is named
        #[arg(value_name = "LOAD")]
        kinds: Vec<Kind>,
        /// For how long each
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
        seconds: u64,
    },
    /// Measure writes, reads and the loss of the leader of a cluster of three nodes, beside etcd where it is installed
    Cluster(BenchCluster),
    /// The worker of `bench recovery`
    #[command(hide = true)]
    Worker {
        /// Exit with an error after so many events of this process; 0 for never
        #[arg(long)]
        crash_every: u64,
        /// File to which the times of crash, start and first event are appended
        #[arg(long)]
        times: PathBuf,
    },
}
