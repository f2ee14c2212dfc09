//! Declares the flags of `rekindle test`, which crashes roles to check that they recover, and of the `stand-in` helper commands.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{Sizes, variable};

/// `test`
#[derive(Args, Debug)]
pub(crate) struct Test {
    /// The app file (.py, .ts, .js), a file of Node tests (.test.ts), or a deployment file
    pub(crate) file: PathBuf,
    /// The files of the app's other services, in the same language
    #[arg(value_name = "SERVICE", conflicts_with = "role")]
    pub(crate) services: Vec<PathBuf>,
    /// The role of a deployment file to test; by default each in turn
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// The input of an app's session, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// A label of an app's session; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) label: Vec<(String, String)>,
    /// The workflow to test, if the app has several
    #[arg(long, value_name = "NAME")]
    pub(crate) workflow: Option<String>,
    /// A message of an app's external role, or a workflow's signal as NAME=JSON; may be repeated
    #[arg(long, value_name = "ROLE:LABEL[:JSON]")]
    pub(crate) signal: Vec<String>,
    /// A role of another service, which the test plays from the protocol, or the payload of one of its labels; may be repeated
    #[arg(long, value_name = "ROLE[:LABEL:JSON]", conflicts_with = "role")]
    pub(crate) play: Vec<String>,
    /// The labels that a played or external role chooses, in order; may be repeated
    #[arg(long, value_name = "ROLE:LABEL[,LABEL]", conflicts_with = "role")]
    pub(crate) choose: Vec<String>,
    /// Repeat the test for every branch that the played and external roles can choose
    #[arg(long, conflicts_with = "role")]
    pub(crate) explore: bool,
    /// The most runs with different choices
    #[arg(long, value_name = "N", default_value_t = 100, requires = "explore", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_runs: u32,
    /// The rounds of a loop in which every branch is tried
    #[arg(long, value_name = "N", default_value_t = 2, requires = "explore", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_rounds: u32,
    /// A patch of the app's protocol that the session has off; may be repeated. Default: each combination
    #[arg(long, value_name = "NAME", conflicts_with = "role")]
    pub(crate) patch_off: Vec<String>,
    /// The app file of a child session; may be repeated
    #[arg(long, value_name = "FILE")]
    pub(crate) app: Vec<String>,
    /// Crash the role only after this many events (deployment files only); may be repeated. By default, after each event
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) at: Vec<u64>,
    /// Maximum number of the role's events to run, if the session does not end earlier. For an app, the most crash points per
    /// role or family, spread evenly
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) events: u64,
    /// Environment variable for every worker, overriding those in the file; may be repeated. The value is stored and displayed,
    /// so put secrets in the file's `secrets` instead
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

impl Test {
    /// The first flag that is set and that only the test kit of an SDK implements.
    pub(crate) fn first_sdk_flag(&self) -> Option<&'static str> {
        let flags = [
            ("a further file", !self.services.is_empty()),
            ("--input", self.input.is_some()),
            ("--label", !self.label.is_empty()),
            ("--workflow", self.workflow.is_some()),
            ("--signal", !self.signal.is_empty()),
            ("--play", !self.play.is_empty()),
            ("--choose", !self.choose.is_empty()),
            ("--explore", self.explore),
            ("--patch-off", !self.patch_off.is_empty()),
            ("--app", !self.app.is_empty()),
        ];
        flags.into_iter().find_map(|(flag, is_set)| is_set.then_some(flag))
    }
}

/// `stand-in`
#[derive(Subcommand, Debug)]
pub(crate) enum StandIn {
    /// Compile the protocols of the manifest on standard input, and print their state machines
    Networks {
        /// The directory to which the manifest's paths are relative
        directory: PathBuf,
    },
    /// Replay a recording
    Play {
        /// The directory of the recording
        directory: PathBuf,
        /// The recorded session ran to completion
        #[arg(long)]
        ends: bool,
    },
    /// Run a session with each possible crash for the test of an app, on standard input and output
    Search,
    /// Replay exported sessions for the test of an app, on standard input and output
    Replay,
}
