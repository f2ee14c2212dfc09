//! The modules of this crate come in layers: each uses only those below it, so that no circle can come back.

use std::path::Path;

use crate::layers::{check, uses};

/// From the bottom to the top. Of `session` and `channel`, what others are told in is below them, and the rest above.
const LAYERS: [&str; 24] = [
    "blocking",
    "session::input",
    "session::farewell",
    "channel::seal",
    "channel::carrier",
    "channel::answers",
    "channel::handover",
    "blobs",
    "descriptors",
    "keeper",
    "leftovers",
    "local_event",
    "error",
    "log",
    "store",
    "sayings",
    "worker",
    "host",
    "session::ways",
    "session::actor",
    "sessions",
    "channel::service",
    "link",
    "agent",
];

/// The layer of a module, or of something in it.
fn layer<'a>(parts: impl Iterator<Item = &'a str>) -> Option<String> {
    let is_module = |part: &&str| part.chars().all(|letter| letter.is_lowercase() || letter == '_');
    let parts: Vec<&str> = parts.map(str::trim).take_while(is_module).take(2).collect();
    let whole = parts.join("::");
    if LAYERS.contains(&&*whole) { Some(whole) } else { parts.first().map(|first| (*first).to_owned()) }
}

#[test]
fn modules_use_only_those_below() {
    let module = |below: &Path| layer(below.to_str()?.trim_end_matches(".rs").split('/'));
    let arrows = uses(|path| layer(path.split("::")), module);
    assert!(arrows.len() > 40, "the sources were not read: {arrows:?}");
    check(&LAYERS, &arrows);
}
