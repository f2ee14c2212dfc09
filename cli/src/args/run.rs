//! `rekindle run`

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use super::limits::AgentLimits;
use super::{Sizes, variable};

/// Any free port of this machine.
const ANY_PORT: &str = "127.0.0.1:0";

/// `run`
#[derive(Args, Debug)]
pub(crate) struct Run {
    /// The app file (.py, .ts, .js or an executable) or deployment file
    pub(crate) file: PathBuf,
    /// The input of an app's session, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// Kill the worker of ROLE (SIGKILL) after N events; may be given several times. Deployment files only
    #[arg(long, value_name = "ROLE@N", value_parser = crash)]
    pub(crate) crash: Vec<Crash>,
    /// Kill the leader of the cluster (SIGKILL) in the moment of the first crash
    #[arg(long, requires = "crash")]
    pub(crate) kill_leader: bool,
    /// Keep the data of nodes and the agent in this directory; without it they go to a temporary one
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where checkpoints go that are larger than 64 KiB, as for `agent start`; without it they go to the directory of the data
    #[arg(long, value_name = "URL")]
    pub(crate) blobs: Option<String>,
    #[command(flatten)]
    pub(crate) limits: AgentLimits,
    /// A counted resource for an app's roles, as for `agent start`. Without any, their requests are ignored
    #[arg(long = "resource", value_name = "NAME=COUNT", value_parser = rekindle_statemachine::apps::resources::parse)]
    pub(crate) resources: Vec<(String, u32)>,
    /// Id of the session; random without it
    #[arg(long)]
    pub(crate) session: Option<String>,
    /// Environment variable for every worker, before those of the file; may be given several times. It is stored and
    /// shown: a secret goes into `secrets` of the file
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Begin where another session of the protocol stood: a file that `session snapshot` wrote
    #[arg(long, value_name = "SNAPSHOT")]
    pub(crate) from: Option<PathBuf>,
    /// Only lines, as without a terminal: no table of the roles below them
    #[arg(long)]
    pub(crate) plain: bool,
    /// Show the session in a browser, also after its end, until Ctrl-C. The address is printed; with --web=ADDRESS it is that one
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, require_equals = true, default_missing_value = ANY_PORT,
          value_parser = own_address)]
    pub(crate) web: Option<SocketAddr>,
}

/// Whose a connection is can be told within this machine only.
pub(super) fn own_address(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr = text.parse().map_err(|_| format!("`{text}` is no address, such as 127.0.0.1:7180"))?;
    if address.ip().is_loopback() {
        return Ok(address);
    }
    Err("the page of a run is for this machine: 127.0.0.1 or ::1".to_owned())
}

/// A fault to inject: `ROLE@N`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Crash {
    /// Name of the role.
    pub(crate) role: String,
    /// After how many events.
    pub(crate) events: u64,
}

fn crash(text: &str) -> Result<Crash, String> {
    let malformed = || format!("`{text}` is not ROLE@N, such as F1@20");
    let (role, events) = text.rsplit_once('@').ok_or_else(malformed)?;
    let events = events.parse().map_err(|_| malformed())?;
    if role.is_empty() || events == 0 {
        return Err(malformed());
    }
    Ok(Crash { role: role.to_owned(), events })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_role_at_events() {
        assert_eq!(crash("F1@20"), Ok(Crash { role: "F1".to_owned(), events: 20 }));
        for bad in ["F1", "@20", "F1@", "F1@x", "F1@0", "F1@-1"] {
            assert!(crash(bad).is_err(), "{bad}");
        }
    }
}
