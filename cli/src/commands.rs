//! One module per noun of the command line.

pub(crate) mod agent;
pub(crate) mod apps;
mod changes;
pub(crate) mod cluster;
mod config;
pub(crate) mod debug;
pub(crate) mod health;
pub(crate) mod init;
mod lookup;
pub(crate) mod mcp;
pub(crate) mod node;
pub(crate) mod protocol;
pub(crate) mod recovery;
pub(crate) mod run;
pub(crate) mod session;
pub(crate) mod test;
pub(crate) mod tls;

use anyhow::Result;
use rekindle_console::runtime::{Interrupts, block_on, block_on_agent};
use rekindle_rpc::Client;

use crate::args::Global;

/// A client for the cluster that the flags name.
fn client(global: &Global) -> Result<Client> {
    client_of(&global.endpoints, global)
}

/// Like [`client`], for the nodes at `endpoints`.
fn client_of<S: AsRef<str>>(endpoints: impl IntoIterator<Item = S>, global: &Global) -> Result<Client> {
    Ok(Client::connect(endpoints)?.with_timeout(global.timeout).with_dialer(global.dialer()?))
}
