//! `rekindle tls …`

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `tls`
#[derive(Subcommand, Debug)]
pub(crate) enum Tls {
    /// Create a CA with certificates for nodes, agents and clients, and say how to start them. Again on the
    /// same directory, it makes certificates that last longer, which are taken up by who runs
    Create(TlsCreate),
}

/// `tls create`
#[derive(Args, Debug)]
pub(crate) struct TlsCreate {
    /// The directory to write to
    pub(crate) folder: PathBuf,
    /// Names or addresses of all hosts of the cluster, as others reach them, separated by commas. Without it, those of the
    /// existing certificates; in a new directory `localhost,127.0.0.1,::1`
    #[arg(long = "host", value_name = "HOSTS", value_delimiter = ',')]
    pub(crate) hosts: Vec<String>,
    /// How many days the certificates are good for
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    pub(crate) days: u32,
}
