//! The command line: every verb and flag, those of each noun in a file of their own. `docs/reference/cli.md` is generated from it; a
//! test compares the two.

mod agent;
pub(crate) mod apps;
mod cluster;
mod debug;
mod limits;
mod log_filter;
mod node;
mod protocol;
mod recovery;
mod run;
mod session;
pub(crate) mod settings;
mod sizes;
pub(crate) mod starter;
pub(crate) mod test;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rekindle_bench::Bench;
use rekindle_client::terminal::format::{Colour, Format, LogFormat};
use rekindle_net::secret::variables;
use rekindle_proto::convert::request::session_id;

use self::settings::Setting;

pub(crate) use self::agent::{Agent, AgentStart};
pub(crate) use self::cluster::{Cluster, Newcomer, Rebuild, Right, RotateSecret, SnapshotCommand, TokenCommand};
pub(crate) use self::debug::{Bundle, DebugCommand};
pub(crate) use self::node::{Node, NodeJoin, NodeStart};
pub(crate) use self::protocol::{
    CodeLanguage, Deny, Protocol, ProtocolAnalyze, ProtocolCheck, ProtocolCodegen, ProtocolFile, ProtocolProject,
    ProtocolTable,
};
pub(crate) use self::recovery::Recovery;
pub(crate) use self::run::{Crash, Run};
pub(crate) use self::session::{Many, ResumeFrom, Session, SessionLogs, SessionOutput};
pub(crate) use self::sizes::Sizes;
pub(crate) use self::tls::{Tls, TlsCreate};

/// Restarts just what must be restarted when one of several cooperating processes crashes.
#[derive(Parser, Debug)]
#[command(name = "rekindle", version = env!("REKINDLE_VERSION"), term_width = 100, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// What counts for each flag of a `config` command, and who says so.
    #[arg(skip)]
    pub(crate) settings: Vec<Setting>,
}

/// Flags of every command.
#[derive(Args, Debug, Clone)]
pub(crate) struct Global {
    /// Addresses of cluster nodes, host:port, separated by commas; any of them will do
    #[arg(
        long,
        global = true,
        env = "REKINDLE_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
    )]
    pub(crate) endpoints: Vec<String>,
    /// Output format; `svg` is for `protocol graph` and `analyze`, `dot` for `protocol graph` and `project`
    #[arg(short, long, global = true, env = "REKINDLE_OUTPUT", value_enum, default_value_t = Format::Text)]
    pub(crate) output: Format,
    /// How long to try to reach the cluster and get an answer
    #[arg(long, global = true, env = "REKINDLE_TIMEOUT", default_value = "10s", value_parser = rekindle_files::parse_duration)]
    pub(crate) timeout: Duration,
    /// File with a token, which says who asks a cluster that has a secret; see `cluster token create`
    #[arg(long, global = true, env = variables::TOKEN_FILE, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// File with the secret of the cluster, the same for all its nodes and agents; see `cluster secret`. Whoever has
    /// it needs no token
    #[arg(long, global = true, env = variables::SECRET_FILE, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// Colour in text output; `auto` looks at the terminal and at `NO_COLOR`
    #[arg(long, global = true, value_enum, default_value_t = Colour::Auto)]
    pub(crate) color: Colour,
    /// Log filter, for example `info` or `rekindle_node=debug`; the log goes to standard error. The consensus' library says
    /// errors only, unless its name, `openraft`, is in the filter
    #[arg(long, global = true, env = "REKINDLE_LOG", default_value = "warn", value_parser = log_filter::parse)]
    pub(crate) log: String,
    /// Format of the log; with `json` every line on standard error is an object, worker logs too
    #[arg(long, global = true, env = "REKINDLE_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
}

/// Connections over TLS, with a certificate of our own.
#[derive(Args, Debug, Clone)]
pub(crate) struct TlsFlags {
    /// Speak TLS, with the certificates in this directory: `ca.pem`, `cert.pem` and `key.pem`; see `tls create`
    #[arg(long, global = true, env = variables::TLS_DIR, value_name = "DIR")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// The trusted CA certificates, instead of `ca.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_CA, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Our certificate, instead of `cert.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_CERT, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The key to our certificate, readable by its owner only, instead of `key.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_KEY, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
}

/// The verbs.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Watch a job survive two crashes and the loss of the cluster's leader; needs only this binary
    Demo(starter::Demo),
    /// Create a project with an app, its protocol and a test
    Init(starter::Init),
    /// Run one session of an app or a deployment file on an embedded cluster of three nodes and an agent
    Run(Run),
    /// Serve an app on an embedded cluster with the web UI and the HTTP API, and redeploy it on each save
    ///
    /// The nodes listen on --endpoints, so clients need no settings. Without --secret-file, every user of this machine can use the
    /// cluster. `breakpoint()` in a role opens the debugger in this terminal.
    Dev(apps::Dev),
    /// Deploy an app as a new revision; running sessions stay on theirs
    ///
    /// The revision has a copy of the app's directory, without hidden files, virtual environments, keys, and the files that
    /// .gitignore or .rekindleignore list.
    Deploy(apps::Deploy),
    /// Deployed apps
    #[command(subcommand)]
    App(apps::App),
    /// Crash roles at each of their events, and compare the results with a run without a crash
    ///
    /// Its messages are compared, and its outputs if the session ends. It really runs, once for each event: give it a stand-in for
    /// whatever it does outside. It is not killed inside a step.
    Test(test::Test),
    /// The other roles of `test`
    #[command(subcommand, hide = true)]
    StandIn(test::StandIn),
    /// Nodes of the cluster
    #[command(subcommand)]
    Node(Node),
    /// Agents, one per host
    #[command(subcommand)]
    Agent(Agent),
    /// The cluster as a whole
    #[command(subcommand)]
    Cluster(Cluster),
    /// Say whether every node of --endpoints serves, or whether an agent holds its lease: for health checks
    Health {
        /// Name of an agent to ask the cluster about, instead of the nodes
        #[arg(long)]
        agent: Option<String>,
    },
    /// Certificates for connections over TLS
    #[command(subcommand)]
    Tls(Tls),
    /// Protocols: what they say, and what a failure would cost
    #[command(subcommand)]
    Protocol(Protocol),
    /// Sessions: running instances of a protocol
    #[command(subcommand)]
    Session(Session),
    /// Recoveries of a session
    #[command(subcommand)]
    Recovery(Recovery),
    /// For finding out what is wrong with a cluster
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Measurements on this machine
    #[command(subcommand)]
    Bench(Bench),
    /// The worker of a role that somebody outside plays
    #[command(hide = true)]
    Outside {
        /// What it does
        part: String,
    },
    /// The process beside an agent that starts its workers
    #[command(hide = true)]
    Keeper,
    /// Print a completion script for a shell
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
}

impl Command {
    /// In which formats the command can print.
    pub(crate) fn formats(&self) -> &'static [Format] {
        match self {
            Command::Protocol(Protocol::Graph(_)) => &[Format::Text, Format::Json, Format::Svg, Format::Dot],
            Command::Protocol(Protocol::Analyze(_)) => &[Format::Text, Format::Json, Format::Svg],
            Command::Protocol(Protocol::Project(_)) => &[Format::Text, Format::Json, Format::Dot],
            _ => &[Format::Text, Format::Json],
        }
    }
}

/// Flags that are written down.
#[derive(Args, Debug)]
pub(crate) struct ConfigFile {
    /// TOML file with flags, each under its name with `_` for `-`. The environment counts before it, flags before both
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// How a process can be watched.
#[derive(Args, Debug)]
pub(crate) struct Monitoring {
    /// Address for `/metrics` (Prometheus), `/livez` and `/readyz`, over HTTP
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) metrics: Option<SocketAddr>,
}

/// Whom nodes and agents believe.
#[derive(Args, Debug)]
pub(crate) struct Trust {
    /// Listen where other machines can reach it without TLS, or without a secret. A secret that is given is still asked for
    #[arg(long)]
    pub(crate) insecure: bool,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let named = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = named.ok_or_else(|| format!("`{text}` is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Checks `--session` for a deployment file. The ids of app sessions allow more.
pub(crate) fn check_session_name(name: Option<&str>) -> anyhow::Result<()> {
    let checked = name.map(session_id).transpose();
    checked.map(drop).map_err(|error| rekindle_client::exit::usage(format!("invalid value for --session: {error}")))
}

#[cfg(test)]
mod tests;
