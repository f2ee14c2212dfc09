//! `rekindle bench …`: measurements on this machine.

mod args;
mod cluster;
mod history;
mod load;
mod options;
mod plot;
mod scratch;
mod strategies;
mod waiting;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use rekindle_console::terminal::output::Output;

pub use self::args::Bench;
pub use self::options::Global;
use self::scratch::Scratch;

pub fn run(bench: Bench, global: &Global, output: &Output) -> Result<ExitCode> {
    match bench {
        Bench::Load { kinds, seconds } => {
            let all = load::Kind::value_variants();
            let kinds = if kinds.is_empty() { all } else { &kinds };
            Scratch::with(|scratch| load::run(kinds, Duration::from_secs(seconds), scratch, global, output))
        }
        Bench::Cluster(args) => Scratch::with(|scratch| cluster::run(&args, scratch, global, output)),
        Bench::Strategies(args) => Scratch::with(|scratch| strategies::run(&args, scratch, global, output)),
        Bench::History(args) => history::run(&args),
        Bench::Waiting(args) => waiting::run(&args),
        Bench::Part { role, plan } => strategies::play_part(&role, &plan),
        Bench::Roles { roles, steps } => strategies::host_roles(&roles, steps),
    }
}
