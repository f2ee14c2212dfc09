//! Declares the flags of `rekindle mcp`, which offers an app's workflows or an external role's messages as Model Context Protocol tools.

use std::net::SocketAddr;

use clap::{ArgGroup, Args};

/// `mcp`
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("subject").required(true).args(["session", "app"])))]
pub(crate) struct Mcp {
    /// Serve an external role of this session: the tools are the messages that its protocol allows now
    #[arg(long, value_name = "ID", requires = "role")]
    pub(crate) session: Option<String>,
    /// The external role
    #[arg(long, requires = "session", conflicts_with = "app")]
    pub(crate) role: Option<String>,
    /// Serve this app: each workflow is a tool
    #[arg(long)]
    pub(crate) app: Option<String>,
    /// Serve streamable HTTP at /mcp on this loopback address, instead of standard input and output. If the cluster has a secret,
    /// each request needs a token as `Authorization: Bearer TOKEN`
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) http: Option<SocketAddr>,
}
