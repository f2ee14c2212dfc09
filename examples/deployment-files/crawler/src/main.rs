//! The crawler, as an [`app`] and as the worker of a deployment file, which plays whichever role it is started as.
//!
//! The index must be byte-identical despite crashes and however messages interleave. So a role's messages depend only on the messages that
//! it has received: not on a clock, the order of arrival or an unordered map. Only the network could respond differently during a replay;
//! see [`cache`].

mod app;
mod cache;
mod fetcher;
mod frontier;
mod index;
mod indexer;
mod master;
mod message;
mod parser;
mod robots;
mod site;

use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::bail;
use rekindle_examples::family;
use rekindle_worker::Worker;

static FETCHERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("F", 2));

/// One for each fetcher.
static PARSERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("P", 2));

fn main() -> anyhow::Result<ExitCode> {
    // Rekindle starts an app with a command, and the worker of a deployment file without one.
    match std::env::args().nth(1).as_deref() {
        Some("describe" | "worker" | "serve") => Ok(app::run()),
        _ => work().map(|()| ExitCode::SUCCESS),
    }
}

fn work() -> anyhow::Result<()> {
    let mut worker = Worker::from_stdio()?;
    if let Some(place) = family::place(&FETCHERS, worker.role()) {
        return fetcher::run(&mut worker, &PARSERS[place]);
    }
    if let Some(place) = family::place(&PARSERS, worker.role()) {
        return parser::run(&mut worker, &FETCHERS[place]);
    }
    match worker.role() {
        "M" => master::run(&mut worker),
        "I" => indexer::run(&mut worker),
        other => bail!("the crawler has no role {other}"),
    }
}
