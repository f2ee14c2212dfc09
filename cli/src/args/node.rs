//! `rekindle node …`

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Arg, Args, Subcommand};
use rekindle_node::{Level, NodeConfig};
use rekindle_proto::client::normalise;

use super::{ConfigFile, Monitoring, Trust};
use crate::traces;

/// `node`
#[derive(Subcommand, Debug)]
pub(crate) enum Node {
    /// Run a node. A node that was killed restarts by the same command
    Start(NodeStart),
    /// Run a further node of a cluster, with the token that `tls create` has written. It restarts by the same command
    Join(NodeJoin),
    /// Check what `node start` with the same flags would run with, and print it, and where each value comes from
    Config(NodeStart),
}

/// `node join`
#[derive(Args, Debug)]
#[command(mut_args(beside_a_token))]
pub(crate) struct NodeJoin {
    /// File that says where the cluster is, unless --join does, and has its secret and certificates
    pub(crate) token: PathBuf,
    #[command(flatten)]
    pub(crate) start: NodeStart,
}

/// A token stands for `--join`.
fn beside_a_token(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "id" | "peers" | "cluster" => flag.required_unless_present("token").conflicts_with("token").hide(true),
        "advertise" => flag.requires(Resettable::Reset),
        _ => flag,
    }
}

/// `node start`
#[derive(Args, Debug)]
pub(crate) struct NodeStart {
    #[command(flatten)]
    pub(crate) file: ConfigFile,
    /// Number of this node, of a cluster that begins with it
    #[arg(long, required_unless_present = "join", conflicts_with = "join")]
    pub(crate) id: Option<u64>,
    /// Address to listen on; without it the one that --peers gives this node
    #[arg(long, required_unless_present = "peers")]
    pub(crate) listen: Option<SocketAddr>,
    /// Directory of this node's log and snapshots
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// All nodes that the cluster begins with, this one too, as ID=HOST:PORT separated by commas; the same on every node
    #[arg(long, value_delimiter = ',', value_parser = peer, required_unless_present = "join", conflicts_with = "join")]
    pub(crate) peers: Vec<(u64, String)>,
    /// Join the cluster of these nodes, host:port separated by commas; any of them will do. Also starts a node again
    /// that has joined, or that is to live at another address from now on
    #[arg(long, value_delimiter = ',', value_name = "ENDPOINTS")]
    pub(crate) join: Vec<String>,
    /// Where the other nodes reach this one, host:port, with --join; without it, the address that it listens on
    #[arg(long, value_name = "ENDPOINT", requires = "join")]
    pub(crate) advertise: Option<String>,
    /// Name of the cluster, if it is not `rekindle`; nodes of other clusters are refused. With --join the cluster says it
    #[arg(long, conflicts_with = "join")]
    pub(crate) cluster: Option<String>,
    /// How long a node that was added must have kept up with the log before it gets a vote
    #[arg(long, default_value = "10s", value_parser = rekindle_files::parse_duration)]
    pub(crate) vote_after: Duration,
    /// How long all nodes and agents must have spoken a higher feature level before it is raised. Until then the release
    /// before can be run again
    #[arg(long, default_value = "10m", value_parser = rekindle_files::parse_duration)]
    pub(crate) raise_after: Duration,
    /// Speak no feature level above this one: the cluster raises none as long as one node says so
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    pub(crate) highest_level: Option<u32>,
    /// Take no new work with less than this free on the disk, for example 1GiB; without it, a sixteenth of the disk, at most 128MiB
    #[arg(long, value_name = "SIZE", value_parser = rekindle_files::parse_size)]
    pub(crate) keep_free: Option<u64>,
    /// How long an agent may be silent before its roles count as failed
    #[arg(long, default_value = "3s", value_parser = rekindle_files::parse_duration)]
    pub(crate) lease_ttl: Duration,
    /// Time between heartbeats of the leader
    #[arg(long, default_value = "40ms", value_parser = rekindle_files::parse_duration)]
    pub(crate) heartbeat: Duration,
    /// Shortest time without a heartbeat after which a node stands for election; the longest is 1.5 times that
    #[arg(long, default_value = "120ms", value_parser = rekindle_files::parse_duration)]
    pub(crate) election_timeout: Duration,
    #[command(flatten)]
    pub(crate) monitoring: Monitoring,
    /// Send a trace of each recovery to this collector of OpenTelemetry, by OTLP over HTTP, such as `http://localhost:4318`.
    /// Without it `OTEL_EXPORTER_OTLP_ENDPOINT` is used; the other standard `OTEL_*` variables apply either way
    #[arg(long, value_name = "URL", value_parser = traces::collector)]
    pub(crate) otlp: Option<String>,
    /// Requests a second that are answered for each token; more are told to come again
    #[arg(long, value_name = "N", default_value_t = NodeConfig::TOKEN_RATE)]
    pub(crate) token_rate: NonZeroU32,
    /// Reject new sessions while the history of finished ones takes more than this on each node's disk
    #[arg(long, value_name = "SIZE", value_parser = rekindle_files::parse_size, default_value = "16GiB")]
    pub(crate) history_budget: u64,
    /// Address for the web UI, which shows the cluster and its sessions in a browser
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) web: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) trust: Trust,
    /// Take the listening socket from standard input, and die with the parent process, which has this id
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) embedded_in: Option<i32>,
}

fn level(text: &str) -> Result<u32, String> {
    let (lowest, highest) = (Level::LOWEST, Level::HIGHEST);
    let level = text.parse().ok().filter(|level| (lowest..=highest).contains(&Level(*level)));
    level.ok_or_else(|| format!("this release speaks the feature levels {lowest} to {highest}"))
}

fn peer(text: &str) -> Result<(u64, String), String> {
    let malformed = || format!("`{text}` is not ID=HOST:PORT, such as 1=127.0.0.1:7101");
    let (id, endpoint) = text.split_once('=').ok_or_else(malformed)?;
    Ok((id.trim().parse().map_err(|_| malformed())?, normalise(endpoint).map_err(|_| malformed())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_id_and_endpoint() {
        assert_eq!(peer("2=node-2:7101"), Ok((2, "node-2:7101".to_owned())));
        for bad in ["2", "x=a:1", "2=a", "2=:1", "2=a:99999"] {
            assert!(peer(bad).is_err(), "{bad}");
        }
    }
}
