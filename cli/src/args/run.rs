//! Declares the flags of `rekindle run`, which runs one session on an embedded cluster.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use rekindle_local::tracker::Point;

use super::limits::AgentLimits;
use super::{Sizes, variable};

/// Any free port of this machine.
const ANY_PORT: &str = "127.0.0.1:0";

/// `run`
#[derive(Args, Debug)]
pub(crate) struct Run {
    /// The app file (.py, .ts, .js or an executable) or deployment file
    pub(crate) file: PathBuf,
    /// The session's input, as JSON or @FILE (@- is standard input)
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    pub(crate) input: Option<String>,
    /// A label of the session; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) label: Vec<(String, String)>,
    /// The workflow to run, if the app has several
    #[arg(long, value_name = "NAME")]
    pub(crate) workflow: Option<String>,
    /// Answer an app's next question with this name, as `NAME=JSON` or `ROLE:LABEL[:JSON]`; may be repeated. Other questions are
    /// asked on the terminal
    #[arg(long, value_name = "SIGNAL")]
    pub(crate) signal: Vec<String>,
    /// Kill the worker of ROLE (SIGKILL) after its Nth message, step, timer, signal or child; may be repeated
    #[arg(long, value_name = "ROLE@N", value_parser = crash)]
    pub(crate) crash: Vec<Point>,
    /// Kill the cluster's leader (SIGKILL) at the time of the first crash
    #[arg(long, requires = "crash")]
    pub(crate) kill_leader: bool,
    /// Keep the data of the nodes and the agent in this directory; by default in a temporary one
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Blob store for large values, as for `agent start`; by default in the data
    /// directory
    #[arg(long, value_name = "URL")]
    pub(crate) blobs: Option<String>,
    #[command(flatten)]
    pub(crate) limits: AgentLimits,
    /// A counted resource for an app's roles, as for `agent start`. Without any, their requests are ignored
    #[arg(long = "resource", value_name = "NAME=COUNT", value_parser = rekindle_model::revision::resources::parse)]
    pub(crate) resources: Vec<(String, u32)>,
    /// Id of the session; random by default
    #[arg(long)]
    pub(crate) session: Option<String>,
    /// Environment variable for every worker, overriding those in the file; may be repeated. The value is stored and displayed,
    /// so put secrets in the file's `secrets` instead
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub(crate) env: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Start from a file that `session snapshot` wrote for another session of the same protocol
    #[arg(long, value_name = "SNAPSHOT")]
    pub(crate) from: Option<PathBuf>,
    /// Print plain lines without redrawing the progress bar, as when the output is not a terminal
    #[arg(long)]
    pub(crate) plain: bool,
    /// Serve the web UI until Ctrl-C, even after the session ends, and print its address; --web=ADDRESS sets the address
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, require_equals = true, default_missing_value = ANY_PORT,
          value_parser = own_address)]
    pub(crate) web: Option<SocketAddr>,
}

/// Accepts only loopback addresses, because the user behind a connection can be identified only on this machine.
pub(super) fn own_address(text: &str) -> Result<SocketAddr, String> {
    let address: SocketAddr = text.parse().map_err(|_| format!("`{text}` is not an address such as 127.0.0.1:7180"))?;
    if address.ip().is_loopback() {
        return Ok(address);
    }
    Err("the web UI of a run must listen on loopback: 127.0.0.1 or ::1".to_owned())
}

fn crash(text: &str) -> Result<Point, String> {
    let malformed = || format!("`{text}` is not ROLE@N, such as F1@20");
    let (role, events) = text.rsplit_once('@').ok_or_else(malformed)?;
    let events = events.parse().map_err(|_| malformed())?;
    if role.is_empty() || events == 0 {
        return Err(malformed());
    }
    Ok(Point { role: role.to_owned(), events })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_role_at_events() {
        assert_eq!(crash("F1@20"), Ok(Point { role: "F1".to_owned(), events: 20 }));
        for bad in ["F1", "@20", "F1@", "F1@x", "F1@0", "F1@-1"] {
            assert!(crash(bad).is_err(), "{bad}");
        }
    }
}
