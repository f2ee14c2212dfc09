//! `rekindle agent …`

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::limits::AgentLimits;
use super::{ConfigFile, Monitoring, Trust};

/// `agent`
#[derive(Subcommand, Debug)]
pub(crate) enum Agent {
    /// Run the agent of this host
    Start(AgentStart),
    /// Check what `agent start` with the same flags would run with, and print it, and where each value comes from
    Config(AgentStart),
    /// List agents
    List {
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Show an agent and the roles that it runs
    Show {
        /// Its name
        name: String,
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Give an agent no more roles; it keeps those that it has
    Cordon {
        /// Its name
        name: String,
    },
    /// Give an agent roles again
    Uncordon {
        /// Its name
        name: String,
    },
    /// Let all roles leave an agent, each as soon as nothing is lost by it, and give it no others
    Drain {
        /// Its name
        name: String,
    },
    /// Give up an agent that does not come back, and what is on its disk
    ///
    /// Roles of sessions with retention `durable` wait for the agent that has their messages on its disk. This
    /// makes them go on elsewhere, from where they can without it.
    Lost {
        /// Its name
        name: String,
        /// Also if it is alive: its workers are killed
        #[arg(long)]
        force: bool,
    },
}

/// `agent start`
#[derive(Args, Debug)]
pub(crate) struct AgentStart {
    #[command(flatten)]
    pub(crate) file: ConfigFile,
    /// Name of this agent, unique in the cluster
    #[arg(long)]
    pub(crate) name: String,
    /// Address on which other agents reach this one
    #[arg(long)]
    pub(crate) listen: SocketAddr,
    /// host:port to tell other agents, if it is not the one listened on
    #[arg(long)]
    pub(crate) advertise: Option<String>,
    /// Directory for what must outlive this process: without it workers left behind by a crash of it cannot be found, what they
    /// said is lost with it, and no session with retention `durable` runs here
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where checkpoints go that are larger than 64 KiB: `file:///DIR`, which hosts may share, or `s3://BUCKET/PREFIX`, with
    /// credentials from the AWS_… variables; needs --data-dir
    #[arg(long, value_name = "URL", requires = "data_dir")]
    pub(crate) blobs: Option<String>,
    /// What this host has, such as `gpu` or `zone=a`; deployment files choose hosts by it. May be given several times
    #[arg(long = "label", value_name = "LABEL")]
    pub(crate) labels: Vec<String>,
    /// Run only the sessions of this namespace: with `ci`, those whose names begin with `ci-`. May be given several times
    #[arg(long = "namespace", value_name = "NAMESPACE")]
    pub(crate) namespaces: Vec<String>,
    /// How many roles it is given at most, but for those that can run nowhere else
    #[arg(long, value_name = "ROLES")]
    pub(crate) capacity: Option<NonZeroU32>,
    /// A counted resource that roles of apps may request, such as `gpu=4`; may be repeated. GPUs are assigned through
    /// `CUDA_VISIBLE_DEVICES`
    #[arg(long = "resource", value_name = "NAME=COUNT", value_parser = rekindle_statemachine::apps::resources::parse)]
    pub(crate) resources: Vec<(String, u32)>,
    /// How long roles may take to leave for other agents when this one is to end (SIGTERM)
    #[arg(long, default_value = "5s", value_parser = rekindle_files::parse_duration)]
    pub(crate) drain: Duration,
    #[command(flatten)]
    pub(crate) limits: AgentLimits,
    #[command(flatten)]
    pub(crate) monitoring: Monitoring,
    #[command(flatten)]
    pub(crate) trust: Trust,
}
