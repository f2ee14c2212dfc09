//! Declares the flags of `rekindle worker`, which runs an app as an attached worker, and of `rekindle embedded`, which keeps a project
//! directory's local cluster running.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

pub(crate) const DIRECTORY_VARIABLE: &str = "REKINDLE_DIR";
pub(crate) const DEFAULT_DIRECTORY: &str = ".rekindle";

/// `worker`
#[derive(Args, Debug)]
pub(crate) struct Worker {
    /// The app: a file, `FILE:VARIABLE` or `MODULE:VARIABLE`
    pub(crate) app: PathBuf,
    /// The version of this code, such as the tag of its image; by default `default`
    #[arg(id = "code_version", long = "version", value_name = "VERSION")]
    pub(crate) version: Option<String>,
    /// Serve only this role; can be repeated
    #[arg(long, value_delimiter = ',')]
    pub(crate) role: Vec<String>,
    /// How long running steps may take to finish after SIGTERM or SIGINT
    #[arg(long, default_value = "25s", value_parser = rekindle_files::parse_duration_or_seconds)]
    pub(crate) grace: Duration,
    /// The maximum number of steps that run at once in this process; by default unlimited
    #[arg(long, env = "REKINDLE_MAX_STEPS", value_name = "N")]
    pub(crate) max_steps: Option<NonZeroU32>,
    /// Replay the app's unfinished sessions against this code, and exit with status 1 if one cannot move to it. Nothing is
    /// registered, and no step runs. With --role, the running workers of the other services replay their roles
    #[arg(long)]
    pub(crate) check: bool,
    /// With --check: also exit with status 1 if a session is unchecked
    #[arg(long, requires = "check")]
    pub(crate) strict: bool,
    /// Address for `/livez` and `/readyz`, over HTTP
    #[arg(long, env = "REKINDLE_HEALTH", value_name = "ADDRESS")]
    pub(crate) health: Option<SocketAddr>,
}

/// `embedded`
#[derive(Args, Debug)]
pub(crate) struct Embedded {
    /// The directory of the cluster; by default `.rekindle`, here or in the nearest parent directory that has a cluster
    #[arg(long, env = DIRECTORY_VARIABLE)]
    pub(crate) dir: Option<PathBuf>,
    /// For an SDK: stay until standard input has a byte or ends
    #[arg(long, hide = true)]
    pub(crate) for_parent: bool,
    /// For an SDK: the file of the app, which has the same cluster in every directory
    #[arg(long, env = "REKINDLE_PROGRAM", hide = true)]
    pub(crate) program: Option<PathBuf>,
    /// Run the node and the agent until the last user has left
    #[arg(long, hide = true)]
    pub(crate) server: bool,
}
