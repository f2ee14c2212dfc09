//! `test` and the programs behind it.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{Sizes, variable};

/// `test`
#[derive(Args, Debug)]
pub(crate) struct Test {
    /// The app file (.py) or deployment file
    pub(crate) file: PathBuf,
    /// The role to test; required for a deployment file
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// The input of an app's session, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// A message of an app's external role; may be repeated
    #[arg(long, value_name = "ROLE:LABEL[:JSON]")]
    pub(crate) signal: Vec<String>,
    /// The app file of a child session; may be repeated
    #[arg(long, value_name = "FILE")]
    pub(crate) app: Vec<String>,
    /// Kill it after this many events only; may be given several times. Without it after each
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) at: Vec<u64>,
    /// Play so many events of the role, if the session does not end before
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) events: u64,
    /// Environment variable for every worker, before those of the file; may be given several times. It is stored and
    /// shown: a secret goes into `secrets` of the file
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

impl Test {
    /// The role to test; empty for an app.
    pub(crate) fn role(&self) -> &str {
        self.role.as_deref().unwrap_or_default()
    }
}

/// `stand-in`
#[derive(Subcommand, Debug)]
pub(crate) enum StandIn {
    /// Run a worker, and write down what it says and hears
    Record {
        /// The directory to write it to
        folder: PathBuf,
        /// The worker
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Say again what was written down
    Play {
        /// The directory in which that is, and to which goes what is said and heard this time
        folder: PathBuf,
        /// The session had come to its end
        #[arg(long)]
        ends: bool,
    },
    /// Simulate a cluster for the test of an app, on standard input and output
    Cluster,
}
