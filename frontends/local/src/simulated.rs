//! A cluster for the tests of an app: the real state machine and agent core in one thread, with virtual time. The test's own process
//! is every worker. [`crate::search`] drives this cluster.

mod messages;
mod retractions;
mod world;

use std::collections::BTreeMap;
use std::path::Path;

use rekindle_console::protocols;

pub(crate) use self::messages::{Notice, Observer, Reason};
pub(crate) use self::world::{World, without_extra_processes};

/// Returns the text of a manifest's protocol file. One that `sources` lacks is read from the directory of the file `protocol`.
pub(crate) fn reader(protocol: &str, sources: &BTreeMap<String, String>) -> impl Fn(&str) -> Option<String> {
    let directory = Path::new(protocol).parent().unwrap_or(Path::new(""));
    let from_disk = move |path: &str| protocols::module(&directory.join(path).to_string_lossy()).ok();
    move |path| sources.get(path).cloned().or_else(|| from_disk(path))
}
