//! This crate's modules are layered: each only uses those below it, which prevents dependency cycles.

use std::path::Path;

use crate::layers::{check, uses};

/// Lowest layer first. Submodules that are not listed belong to their parent's layer.
const LAYERS: [&str; 28] = [
    "blocking",
    "inbox",
    "session::shutdown",
    "channel::mac",
    "channel::carrier",
    "channel::acks",
    "channel::handover",
    "blobs",
    "worker::descriptors",
    "worker::keeper",
    "worker::orphans",
    "local_event",
    "error",
    "log",
    "store",
    "worker::signals",
    "worker",
    "cache",
    "python",
    "apps",
    "json_lines",
    "session::host",
    "session::routes",
    "session::actor",
    "session::registry",
    "session::channel_service",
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
