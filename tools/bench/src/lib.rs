//! `rekindle bench …`: measurements on this machine.

mod args;
mod cluster;
mod floors;
mod history;
mod load;
mod messages;
mod neighbour;
mod options;
mod plain;
mod player;
mod plot;
mod recovery;
mod scratch;
mod strategies;
mod waiting;
mod worker;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use rekindle_console::runtime::block_on;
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
        Bench::Recovery { crashes } => Scratch::with(|scratch| recovery::run(crashes, scratch, global, output)),
        Bench::Messages(args) => Scratch::with(|scratch| messages::run(&args, scratch, global, output)),
        Bench::Strategies(args) => Scratch::with(|scratch| strategies::run(&args, scratch, global, output)),
        Bench::History(args) => history::run(&args),
        Bench::Waiting(args) => waiting::run(&args),
        Bench::Part { plan } => strategies::play_part(&plan),
        Bench::Roles { roles, steps } => strategies::host_roles(&roles, steps),
        Bench::Player { rounds, bytes, crash_every, under_way, times } => {
            player::run(&player::WorkerSettings { rounds, bytes, crash_every, under_way }, &times)
        }
        Bench::Echo => block_on(plain::answer()),
        Bench::Worker { crash_every, times } => worker::run(crash_every, &times),
    }
}
