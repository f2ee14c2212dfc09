//! The worker of map-reduce: plays whichever role of `map_reduce.scr` it is started as.

mod mapper;
mod master;
mod reducer;
mod texts;

use std::sync::LazyLock;

use anyhow::bail;
use rekindle_examples::family;
use rekindle_worker::Worker;

/// The mappers, in the order in which they get pieces.
static MAPPERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("W", 3));

/// The reducers: each word belongs to one.
static REDUCERS: LazyLock<Vec<String>> = LazyLock::new(|| family::members("R", 2));

fn main() -> anyhow::Result<()> {
    let mut worker = Worker::from_stdio()?;
    if let Some(place) = family::place(&MAPPERS, worker.role()) {
        return mapper::run(&mut worker, place);
    }
    match worker.role() {
        "M" => master::run(&mut worker),
        role if family::place(&REDUCERS, role).is_some() => reducer::run(&mut worker),
        other => bail!("map-reduce has no role {other}"),
    }
}
