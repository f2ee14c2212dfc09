//! Declares the subcommands and flags of `rekindle agent`, which runs an agent, and lists, cordons or drains a cluster's agents.

use std::net::SocketAddr;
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
    /// Validate the configuration that `agent start` would use with these flags, and print each value and its source
    Config(AgentStart),
    /// List agents
    List {
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Show an agent and the roles that it runs
    Show {
        /// Name of the agent
        name: String,
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Stop placing new roles on an agent; its current roles keep running
    Cordon {
        /// Name of the agent
        name: String,
    },
    /// Allow new roles to be placed on an agent again
    Uncordon {
        /// Name of the agent
        name: String,
    },
    /// Cordon an agent and move its roles to other agents, each as soon as it can move without losing work
    Drain {
        /// Name of the agent
        name: String,
        /// Return only when every role that can move has left the agent
        #[arg(long)]
        wait: bool,
    },
    /// Declare an agent and the data on its disk permanently lost
    ///
    /// In sessions with retention `durable`, roles wait for the agent that stores their messages. This command resumes them on
    /// other agents, from a point that does not need that agent's data.
    Lost {
        /// Name of the agent
        name: String,
        /// Proceed even if the agent is alive; its workers are killed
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
    /// Address to listen on for connections from other agents
    #[arg(long)]
    pub(crate) listen: SocketAddr,
    /// The host:port that other agents connect to, if it differs from --listen
    #[arg(long)]
    pub(crate) advertise: Option<String>,
    /// Directory for the agent's persistent data. Without it, the agent cannot find orphaned workers after a crash, loses worker
    /// logs when it exits, and runs no session with retention `durable`
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Blob store for checkpoints over 64 KiB and for large values of apps: `file:///DIR`, which hosts may share, or
    /// `s3://BUCKET/PREFIX`, with credentials from the AWS_… variables; requires --data-dir
    #[arg(long, value_name = "URL", requires = "data_dir")]
    pub(crate) blobs: Option<String>,
    /// A label for this host, such as `gpu` or `zone=a`, which placement rules select hosts by; may be repeated
    #[arg(long = "label", value_name = "LABEL")]
    pub(crate) labels: Vec<String>,
    /// Run only the sessions of this namespace: with `ci`, those whose names begin with `ci-`; may be repeated
    #[arg(long = "namespace", value_name = "NAMESPACE")]
    pub(crate) namespaces: Vec<String>,
    /// A counted resource that roles of apps may request, such as `gpu=4`; may be repeated. GPUs are assigned through
    /// `CUDA_VISIBLE_DEVICES`
    #[arg(long = "resource", value_name = "NAME=COUNT", value_parser = rekindle_model::revision::resources::parse)]
    pub(crate) resources: Vec<(String, u32)>,
    /// Time allowed for moving roles to other agents at shutdown (SIGTERM)
    #[arg(long, default_value = "5s", value_parser = rekindle_files::parse_duration)]
    pub(crate) drain: Duration,
    #[command(flatten)]
    pub(crate) limits: AgentLimits,
    #[command(flatten)]
    pub(crate) monitoring: Monitoring,
    #[command(flatten)]
    pub(crate) trust: Trust,
}
