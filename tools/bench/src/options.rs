//! Options that all benchmarks share.

use std::time::Duration;

use clap::Args;
use rekindle_console::terminal::format::{Colour, Format};

#[derive(Args, Debug)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Output format: `text` or `json`
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Text, hide_possible_values = true)]
    pub(crate) output: Format,
    /// Colour in text output; `auto` checks for a terminal and respects `NO_COLOR`
    #[arg(long, global = true, value_enum, default_value_t = Colour::Auto)]
    pub(crate) color: Colour,
    /// Log filter for this process and for the nodes that it starts
    #[arg(long, global = true, default_value = "warn")]
    pub(crate) log: String,
    /// Timeout of each request to the cluster
    #[arg(long, global = true, default_value = "10s", value_parser = rekindle_files::parse_duration_or_seconds)]
    pub(crate) timeout: Duration,
}
