//! Declares the subcommands and flags of `rekindle node`, which runs a node or validates its configuration.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Arg, Args, Subcommand};
use rekindle_node::{Level, NodeConfig};
use rekindle_rpc::normalise;
use rekindle_telemetry::traces;

use super::{ConfigFile, Monitoring, Trust};

/// `node`
#[derive(Subcommand, Debug)]
pub(crate) enum Node {
    /// Run a node. Use the same command to restart it
    Start(NodeStart),
    /// Run an additional node with the join token that `tls create` wrote. Use the same command to restart it
    Join(NodeJoin),
    /// Validate the configuration that `node start` would use with these flags, and print each value and its source
    Config(NodeStart),
}

/// `node join`
#[derive(Args, Debug)]
#[command(mut_args(for_join_token))]
pub(crate) struct NodeJoin {
    /// Join token file, with the cluster's secret, certificates and addresses; --join overrides the addresses
    pub(crate) token: PathBuf,
    #[command(flatten)]
    pub(crate) start: NodeStart,
}

/// A join token replaces `--join`.
fn for_join_token(flag: Arg) -> Arg {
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
    /// Id of this node, if it is one of the cluster's initial nodes
    #[arg(long, required_unless_present = "join", conflicts_with = "join")]
    pub(crate) id: Option<u64>,
    /// Address to listen on; by default this node's address in --peers
    #[arg(long, required_unless_present = "peers")]
    pub(crate) listen: Option<SocketAddr>,
    /// Directory of this node's log and snapshots
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// The cluster's initial nodes, including this one, as a comma-separated list of ID=HOST:PORT; must be the same on every node
    #[arg(long, value_delimiter = ',', value_parser = peer, required_unless_present = "join", conflicts_with = "join")]
    pub(crate) peers: Vec<(u64, String)>,
    /// Join an existing cluster through any of these nodes, a comma-separated list of host:port. Also restarts a node that has
    /// already joined, or moves a node to a new address
    #[arg(long, value_delimiter = ',', value_name = "ENDPOINTS")]
    pub(crate) join: Vec<String>,
    /// With --join: the host:port at which the other nodes reach this one; by default the listen address
    #[arg(long, value_name = "ENDPOINT", requires = "join")]
    pub(crate) advertise: Option<String>,
    /// Name of the cluster, by default `rekindle`; nodes of other clusters are rejected. With --join, the name comes from the
    /// cluster
    #[arg(long, conflicts_with = "join")]
    pub(crate) cluster: Option<String>,
    /// How long a new node must keep up with the log before it becomes a voter
    #[arg(long, default_value = "10s", value_parser = rekindle_files::parse_duration)]
    pub(crate) vote_after: Duration,
    /// How long all nodes and agents must support a higher feature level before the cluster raises it. Until then, you can roll
    /// back to the previous release
    #[arg(long, default_value = "10m", value_parser = rekindle_files::parse_duration)]
    pub(crate) raise_after: Duration,
    /// Highest feature level that this node offers; a limit on one node keeps the whole cluster from exceeding it
    #[arg(long, value_name = "LEVEL", value_parser = level)]
    pub(crate) highest_level: Option<u32>,
    /// Reject new work when free disk space falls below this size, such as 1GiB; by default 1/8 of the disk, at most 512MiB
    #[arg(long, value_name = "SIZE", value_parser = rekindle_files::parse_size)]
    pub(crate) keep_free: Option<u64>,
    /// Duration of an agent's lease; if it expires without renewal, the agent's roles count as failed
    #[arg(long, default_value = "3s", value_parser = rekindle_files::parse_duration)]
    pub(crate) lease_ttl: Duration,
    /// Time between heartbeats of the leader; up to twice as long while nothing is written
    #[arg(long, default_value = "40ms", value_parser = rekindle_files::parse_duration)]
    pub(crate) heartbeat: Duration,
    /// Minimum time without a heartbeat before a node starts an election; the maximum is 1.5 times this value
    #[arg(long, default_value = "120ms", value_parser = rekindle_files::parse_duration)]
    pub(crate) election_timeout: Duration,
    #[command(flatten)]
    pub(crate) monitoring: Monitoring,
    /// Send a trace of each recovery to this OpenTelemetry collector (OTLP over HTTP), such as `http://localhost:4318`. The
    /// default is `OTEL_EXPORTER_OTLP_ENDPOINT`; the other standard `OTEL_*` variables always apply
    #[arg(long, value_name = "URL", value_parser = traces::collector)]
    pub(crate) otlp: Option<String>,
    /// Rate limit for each token, in requests per second; excess requests are rejected and can be retried
    #[arg(long, value_name = "N", default_value_t = NodeConfig::TOKEN_RATE)]
    pub(crate) token_rate: NonZeroU32,
    /// Reject new sessions while the finished and unfinished ones take more than this on each node's disk; by default half of the disk
    #[arg(long, value_name = "SIZE", value_parser = rekindle_files::parse_size)]
    pub(crate) history_budget: Option<u64>,
    /// Move the details of app sessions to the agents' blob store this long after they finish; by default they stay on the nodes
    #[arg(long, value_name = "DURATION", value_parser = rekindle_files::parse_duration)]
    pub(crate) archive_after: Option<Duration>,
    /// Move the journals of an app session from memory to disk once it has waited this long, or sooner when memory is short
    #[arg(long, value_name = "DURATION", value_parser = rekindle_files::parse_duration, default_value = "30s")]
    pub(crate) offload_after: Duration,
    /// Address for the web UI, which shows the cluster and its sessions in a browser
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) web: Option<SocketAddr>,
    /// The URL at which callbacks reach the HTTP API, such as that of a load balancer; by default this node's --web
    #[arg(long, value_name = "URL", value_parser = public_url)]
    pub(crate) public_url: Option<String>,
    /// An origin, such as that of your front end, whose pages may read the streams and outputs of sessions; repeatable
    #[arg(long = "allow-origin", value_name = "ORIGIN", value_parser = rekindle_web::parse_origin)]
    pub(crate) origins: Vec<String>,
    #[command(flatten)]
    pub(crate) trust: Trust,
    /// Take the listening socket from standard input, and exit when the parent process with this id exits
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) embedded_in: Option<i32>,
    /// Give attached workers no lease, because they run on this host
    #[arg(long, hide = true, requires = "embedded_in")]
    pub(crate) embedded_workers: bool,
}

fn level(text: &str) -> Result<u32, String> {
    let (lowest, highest) = (Level::LOWEST_SERVED, Level::HIGHEST);
    let level = text.parse().ok().filter(|level| (lowest..=highest).contains(&Level(*level)));
    level.ok_or_else(|| format!("this release supports feature levels {lowest} to {highest}"))
}

fn peer(text: &str) -> Result<(u64, String), String> {
    let malformed = || format!("`{text}` is not ID=HOST:PORT, such as 1=127.0.0.1:7101");
    let (id, endpoint) = text.split_once('=').ok_or_else(malformed)?;
    Ok((id.trim().parse().map_err(|_| malformed())?, normalise(endpoint).map_err(|_| malformed())?))
}

fn public_url(text: &str) -> Result<String, String> {
    let is_url =
        ["http://", "https://"].iter().any(|scheme| text.strip_prefix(scheme).is_some_and(|it| !it.is_empty()));
    if is_url { Ok(text.trim_end_matches('/').to_owned()) } else { Err("use http://HOST or https://HOST".to_owned()) }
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
