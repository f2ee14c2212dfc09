//! Declares the subcommands and flags of `rekindle tls`, which creates and renews a cluster's certificates.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `tls`
#[derive(Subcommand, Debug)]
pub(crate) enum Tls {
    /// Create a CA and certificates for nodes, agents and clients, and print how to start them. Run it again on the same
    /// directory to renew the certificates; running processes reload them
    Create(TlsCreate),
}

/// `tls create`
#[derive(Args, Debug)]
pub(crate) struct TlsCreate {
    /// The directory to write to
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Comma-separated names or addresses at which the cluster's hosts are reached. By default those in the existing
    /// certificates, or `localhost,127.0.0.1,::1` in a new directory
    #[arg(long = "host", value_name = "HOSTS", value_delimiter = ',')]
    pub(crate) hosts: Vec<String>,
    /// Validity period of the certificates, in days. The CA is valid for ten years
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    pub(crate) days: u32,
}
