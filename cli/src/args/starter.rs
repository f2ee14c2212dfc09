//! Declares the flags of `rekindle demo`, which shows a recovery, and of `rekindle init`, which creates a project.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::PossibleValuesParser;

use super::run::own_address;
use crate::embedded::TEMPLATES;

/// `demo`
#[derive(Args, Debug)]
pub(crate) struct Demo {
    /// Print only lines, which is what the demo does in any case
    #[arg(long)]
    pub(crate) plain: bool,
    /// Also show the session in a browser, until Ctrl-C
    #[arg(long, value_name = "ADDRESS", num_args = 0..=1, require_equals = true, default_missing_value = "127.0.0.1:0",
          value_parser = own_address)]
    pub(crate) web: Option<SocketAddr>,
    /// Run as one of the demo's workers
    #[arg(long, hide = true)]
    pub(crate) worker: bool,
}

/// `init`
#[derive(Args, Debug)]
pub(crate) struct Init {
    /// The project's directory, which also names the app. It is created if necessary; no file is overwritten
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// The kind of project
    #[arg(long, default_value = "workflow", value_parser = PossibleValuesParser::new(TEMPLATES.iter().map(|it| it.0)))]
    pub(crate) template: String,
}
