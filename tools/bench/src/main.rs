//! `rekindle-bench`: measures the `rekindle` binary that is in the same directory.

mod args;
mod cluster;
mod history;
mod load;
mod options;
mod plot;
mod product;
mod scratch;
mod strategies;
mod waiting;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use rekindle_console::exit;
use rekindle_console::terminal::format::LogFormat;
use rekindle_console::terminal::output::{Output, colour_on_stderr};
use rekindle_console::terminal::stderr_log;
use tracing_subscriber::EnvFilter;

use self::args::{Bench, Cli};
use self::options::Global;
use self::scratch::Scratch;

/// The agent of an embedded cluster runs in this process, so it gets the product's allocator.
#[global_allocator]
static ALLOCATOR: rekindle_os::heap::Allocator = rekindle_os::heap::Allocator;

/// Never returns: that would run C++ static destructors while other threads may still use a database.
fn main() {
    let Cli { global, bench } = Cli::parse();
    let output = Output::new(global.output, global.color, LogFormat::Text);
    let outcome = start_log(&global).and_then(|()| run(bench, &global, &output));
    let code = outcome.unwrap_or_else(|error| exit::report(&error, None, &output));
    stderr_log::finish();
    exit::end(code)
}

fn start_log(global: &Global) -> Result<()> {
    let filter = EnvFilter::try_new(format!("warn,{},{}", rekindle_node::LIBRARY_LOG, global.log));
    let filter = filter.map_err(|error| exit::usage(format!("--log `{}`: {error}", global.log)))?;
    stderr_log::start(LogFormat::Text).context("cannot start the thread that writes to standard error")?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| stderr_log::LogWriter);
    log.with_ansi(colour_on_stderr(global.color)).init();
    Ok(())
}

fn run(bench: Bench, global: &Global, output: &Output) -> Result<ExitCode> {
    match bench {
        Bench::Load { kinds, seconds } => {
            product::register_binary()?;
            let all = load::Kind::value_variants();
            let kinds = if kinds.is_empty() { all } else { &kinds };
            Scratch::with(|scratch| load::run(kinds, Duration::from_secs(seconds), scratch, global, output))
        }
        Bench::Cluster(args) => {
            product::register_binary()?;
            Scratch::with(|scratch| cluster::run(&args, scratch, global, output))
        }
        Bench::Strategies(args) => {
            product::register_binary()?;
            product::register_python_package()?;
            Scratch::with(|scratch| strategies::run(&args, scratch, global, output))
        }
        Bench::History(args) => history::run(&args),
        Bench::Waiting(args) => waiting::run(&args),
        Bench::Part { role, plan } => strategies::play_part(&role, &plan),
        Bench::Roles { roles, steps } => strategies::host_roles(&roles, steps),
    }
}
