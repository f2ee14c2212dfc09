//! Declares the `rekindle` command line: the top-level commands and the shared flags here, and each command's own flags in a submodule.
//! `docs/reference/cli.md` is generated from these declarations; a test compares the two.

mod agent;
pub(crate) mod apps;
mod cluster;
mod debug;
pub(crate) mod erase;
mod limits;
mod log_filter;
pub(crate) mod mcp;
mod node;
mod protocol;
mod recovery;
pub(crate) mod repair;
mod run;
pub(crate) mod schedules;
pub(crate) mod serving;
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
use rekindle_console::terminal::format::{Colour, Format, LogFormat};
use rekindle_net::secret::variables;

use self::settings::Setting;

pub(crate) use self::agent::{Agent, AgentStart};
pub(crate) use self::cluster::{
    Cluster, JoinFlags, KeyCommand, Permission, Rebuild, RotateSecret, SnapshotCommand, TokenCommand,
};
pub(crate) use self::debug::{Bundle, DebugCommand};
pub(crate) use self::node::{Node, NodeJoin, NodeStart};
pub(crate) use self::protocol::{
    CodeLanguage, Deny, Protocol, ProtocolAnalyze, ProtocolCheck, ProtocolCodegen, ProtocolFile, ProtocolProject,
    ProtocolTable, RecoveryOptions,
};
pub(crate) use self::recovery::Recovery;
pub(crate) use self::run::Run;
pub(crate) use self::session::{Session, SessionLogs, SessionOutput, WatchFlags};
pub(crate) use self::sizes::Sizes;
pub(crate) use self::tls::{Tls, TlsCreate};

/// A durable execution engine for cooperating processes: after a crash, it restarts only the affected ones.
#[derive(Parser, Debug)]
#[command(name = "rekindle", version = env!("REKINDLE_VERSION"), term_width = 100, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The effective value and source of each flag of a `config` command.
    #[arg(skip)]
    pub(crate) settings: Vec<Setting>,
}

/// Flags of every command.
#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Addresses of one or more cluster nodes, as a comma-separated list of host:port
    #[arg(
        long,
        global = true,
        env = "REKINDLE_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
    )]
    pub(crate) endpoints: Vec<String>,
    /// No flag, variable or file names the endpoints.
    #[arg(skip)]
    pub(crate) has_default_endpoints: bool,
    /// Output format; `svg` is for `protocol graph` and `analyze`, `dot` for `protocol graph` and `project`
    #[arg(short, long, global = true, env = "REKINDLE_OUTPUT", value_enum, default_value_t = Format::Text)]
    pub(crate) output: Format,
    /// Timeout for connecting to the cluster and receiving a response
    #[arg(long, global = true, env = "REKINDLE_TIMEOUT", default_value = "10s", value_parser = rekindle_files::parse_duration_or_seconds)]
    pub(crate) timeout: Duration,
    /// File with a token that authenticates the client to a cluster that has a secret; see `cluster token create`
    #[arg(long, global = true, env = variables::TOKEN_FILE, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// File with the cluster secret, which all nodes and agents share; see `cluster secret`. A client with the secret needs no
    /// token
    #[arg(long, global = true, env = variables::SECRET_FILE, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// File with the key that encrypts the data of nodes, agents, blob stores and backups; see `cluster key create`
    #[arg(long, global = true, env = variables::KEY_FILE, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Shell command that prints what --key-file would hold; it runs at most once
    #[arg(long, global = true, env = variables::KEY_COMMAND, hide_env_values = true, value_name = "COMMAND")]
    pub(crate) key_command: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// Colour in text output; `auto` checks for a terminal and respects `NO_COLOR`
    #[arg(long, global = true, value_enum, default_value_t = Colour::Auto)]
    pub(crate) color: Colour,
    /// Log filter, such as `info` or `rekindle_node=debug`; logs go to standard error. The Raft library logs only errors unless
    /// the filter names `openraft`
    #[arg(long, global = true, env = "REKINDLE_LOG", default_value = "warn", value_parser = log_filter::parse)]
    pub(crate) log: String,
    /// Log format; with `json`, every line on standard error is a JSON object, including worker logs
    #[arg(long, global = true, env = "REKINDLE_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
}

/// Flags for mutual TLS.
#[derive(Args, Debug, Clone)]
pub(crate) struct TlsFlags {
    /// Use TLS with `ca.pem`, `cert.pem` and `key.pem` from this directory; see `tls create`
    #[arg(long, global = true, env = variables::TLS_DIR, value_name = "DIR")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// The trusted CA certificates, instead of `ca.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_CA, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The certificate of this process, instead of `cert.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_CERT, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The certificate's private key, readable only by its owner, instead of `key.pem` in --tls-dir
    #[arg(long, global = true, env = variables::TLS_KEY, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Watch an app survive the crash of a nondeterministic role together with the cluster's leader; needs only this binary
    Demo(starter::Demo),
    /// Create a project with a workflow or another app, and a test
    Init(starter::Init),
    /// Run one session of an app or a deployment file on an embedded cluster of three nodes and an agent
    Run(Run),
    /// Serve an app on an embedded cluster with the web UI and the HTTP API, and redeploy it on each save
    ///
    /// The nodes listen on --endpoints, so clients need no settings. Without --secret-file, only you can use the
    /// cluster. `breakpoint()` in a role opens the debugger in this terminal.
    Dev(apps::Dev),
    /// Deploy an app as a new version; running sessions stay on theirs
    ///
    /// The revision has a copy of the app's project, without hidden files, virtual environments, keys, and the files that
    /// .gitignore or .rekindleignore list.
    Deploy(apps::Deploy),
    /// Serve an app from this process's own code and environment, without uploading it
    ///
    /// The worker connects to the cluster in --endpoints, and needs only a worker token and, with TLS, --tls-ca. Without
    /// --endpoints, it uses the embedded cluster of the current directory.
    Worker(serving::Worker),
    /// Keep the embedded cluster of `app.run` and `app.serve` running, and print the address of its web UI
    Embedded(serving::Embedded),
    /// Manage deployed apps
    #[command(subcommand)]
    App(apps::App),
    /// Set, list, pause, trigger and backfill the schedules of apps
    #[command(subcommand)]
    Schedule(schedules::Schedule),
    /// Check a protocol as the runtime does; for an app, also compare the code of its Python roles with it
    ///
    /// It warns about a message, a test of a label or a return that is wrong on every path, and names the roles that it cannot
    /// follow. The exit status is 1 if the protocol is invalid or there is a warning. `test`, `dev` and `deploy` print the same
    /// warnings, and continue.
    Check(apps::Check),
    /// Crash roles at each of their events, and compare the results with a run without a crash
    ///
    /// The test compares the role's messages, and its outputs if the session ends. The real code runs once for each event, so
    /// replace external systems with test doubles. No crash is injected inside a step.
    Test(test::Test),
    /// Serve an external role of a session, or the workflows of an app, to an MCP client
    ///
    /// It needs Python with `rekindle[mcp]`: the active virtual environment, or the interpreter in `REKINDLE_PYTHON`.
    Mcp(mcp::Mcp),
    /// Helper processes of `test`
    #[command(subcommand, hide = true)]
    StandIn(test::StandIn),
    /// Run cluster nodes
    #[command(subcommand)]
    Node(Node),
    /// Run and manage agents, which start the workers on each host
    #[command(subcommand)]
    Agent(Agent),
    /// Manage the cluster: membership, backups, secrets and tokens
    #[command(subcommand)]
    Cluster(Cluster),
    /// Health check: test that every node in --endpoints is serving, or that an agent holds its lease
    Health {
        /// Check this agent instead of the nodes
        #[arg(long)]
        agent: Option<String>,
        /// Test instead that the cluster can start and run sessions, as `cluster status` reports it. This is for monitors: a
        /// restart does not help a node with a full disk, which still serves reads
        #[arg(long, conflicts_with = "agent")]
        strict: bool,
    },
    /// Create TLS certificates
    #[command(subcommand)]
    Tls(Tls),
    /// Check and analyse protocols
    #[command(subcommand)]
    Protocol(Protocol),
    /// Start, inspect and control sessions, the running instances of a protocol
    #[command(subcommand)]
    Session(Session),
    /// Inspect the recoveries of sessions
    #[command(subcommand)]
    Recovery(Recovery),
    /// Collect diagnostics from a cluster
    #[command(subcommand)]
    Debug(DebugCommand),
    /// The shared worker that runs JSON-lines workers as the roles of an app
    #[command(hide = true)]
    JsonLines {
        /// How the workers are started
        spec: String,
    },
    /// The helper process that starts an agent's workers
    #[command(hide = true)]
    Keeper,
    /// Print a completion script for a shell
    Completions {
        /// The shell to generate the script for
        shell: clap_complete::Shell,
    },
}

impl Command {
    /// The output formats that the command supports.
    pub(crate) fn formats(&self) -> &'static [Format] {
        match self {
            Command::Protocol(Protocol::Graph(_)) => &[Format::Text, Format::Json, Format::Svg, Format::Dot],
            Command::Protocol(Protocol::Analyze(_)) => &[Format::Text, Format::Json, Format::Svg],
            Command::Protocol(Protocol::Project(_)) => &[Format::Text, Format::Json, Format::Dot],
            _ => &[Format::Text, Format::Json],
        }
    }
}

/// The configuration file flag.
#[derive(Args, Debug)]
pub(crate) struct ConfigFile {
    /// TOML configuration file; its keys are flag names with `_` for `-`. Environment variables override the file, and flags
    /// override both
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Monitoring flags.
#[derive(Args, Debug)]
pub(crate) struct Monitoring {
    /// Address for `/metrics` (Prometheus), `/livez` and `/readyz`, over HTTP
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) metrics: Option<SocketAddr>,
}

/// Security flags of nodes and agents.
#[derive(Args, Debug)]
pub(crate) struct Trust {
    /// Allow listening on an address that other machines can reach without TLS or without a secret. On loopback without a secret,
    /// admit every local user. A configured secret is still enforced
    #[arg(long)]
    pub(crate) insecure: bool,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let named = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = named.ok_or_else(|| format!("`{text}` is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests;
