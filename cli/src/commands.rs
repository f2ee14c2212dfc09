//! Groups the implementations of the commands by subject, and holds the helpers that they share, such as creating a cluster client.

pub(crate) mod app;
mod changes;
pub(crate) mod cluster;
mod data_dir;
pub(crate) mod debug;
pub(crate) mod deploy;
mod inputs;
pub(crate) mod mcp;
pub(crate) mod project;
pub(crate) mod protocol;
pub(crate) mod schedules;
pub(crate) mod session;
pub(crate) mod shared;
mod text;
mod watch;
pub(crate) mod worker;

use std::time::Duration;

use anyhow::Result;
use rekindle_console::exit;
use rekindle_console::runtime::{Interrupts, block_on, block_on_agent};
use rekindle_console::sessions::payload;
use rekindle_rpc::Client;
use serde_json::value::RawValue;

use crate::args::Global;

/// Minimum request timeout for the embedded cluster. A busy machine may need longer to elect a leader than `--timeout`,
/// which is meant for remote clusters; the user can interrupt the wait.
const EMBEDDED_TIMEOUT: Duration = Duration::from_secs(120);

/// A client for the cluster that the flags name.
fn client(global: &Global) -> Result<Client> {
    client_of(&global.endpoints, global)
}

/// Like [`client`], for the nodes at `endpoints`.
fn client_of<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>, global: &Global) -> Result<Client> {
    let dialer = global.dialer()?;
    Ok(Client::connect(endpoints)?.with_timeout(global.timeout).with_dialer(dialer))
}

/// Parses the argument named `what`. `more` is appended to the default hint, used when the syntax error has no hint of its own.
fn parse_json<'a>(what: &str, text: &'a str, more: &str) -> Result<&'a RawValue> {
    serde_json::from_str(text).map_err(|error| {
        let problem = payload::syntax_error(text, &error);
        let hint = format!("\nhint: a string needs quotes, as in '\"yes\"'{more}");
        exit::usage(format!("{what} is not JSON: {problem}{}", if problem.contains("\nhint: ") { "" } else { &hint }))
    })
}
