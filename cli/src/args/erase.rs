//! Declares the flags of `rekindle session erase`, which erases the data of sessions and writes a receipt.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::variable;

#[derive(Args, Clone, Debug)]
pub(crate) struct EraseArgs {
    /// Ids of the sessions
    #[arg(value_name = "SESSION", required_unless_present_any = ["label", "from"], conflicts_with_all = ["label", "from"])]
    pub(crate) sessions: Vec<String>,
    /// Erase the sessions that have all of these labels
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable, conflicts_with = "from")]
    pub(crate) label: Vec<(String, String)>,
    /// Erase the sessions of this receipt again, after a restore
    #[arg(long, value_name = "RECEIPT")]
    pub(crate) from: Option<PathBuf>,
    /// Write the receipt to this file, or add to it
    #[arg(long, value_name = "FILE")]
    pub(crate) receipt: Option<PathBuf>,
    /// Terminate the unfinished sessions among them, without their compensations
    #[arg(long)]
    pub(crate) terminate: bool,
    /// How long to wait for the nodes and the blob store to confirm
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = rekindle_files::parse_duration)]
    pub(crate) wait: Duration,
    /// Confirm although the cluster cannot check some blobs, because you know that they are gone
    #[arg(long)]
    pub(crate) assume_gone: bool,
    /// Print the sessions without erasing them
    #[arg(long)]
    pub(crate) dry_run: bool,
}
