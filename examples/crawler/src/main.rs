//! The crawler's worker: plays whichever role of `crawler.scr` it is started as.
//!
//! The index must be byte-identical despite crashes and however messages interleave. So a role's messages depend only on the messages that
//! it has received: not on a clock, the order of arrival or an unordered map. Only the network could respond differently during a replay;
//! see [`cache`].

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

use std::sync::LazyLock;

use anyhow::bail;
use rekindle_examples::family;
use rekindle_worker::Worker;

static FETCHERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("F", 2));

/// One for each fetcher.
static PARSERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("P", 2));

fn main() -> anyhow::Result<()> {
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
