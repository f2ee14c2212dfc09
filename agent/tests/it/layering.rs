//! This crate's modules are layered: each only uses those below it, which prevents dependency cycles.

use std::path::Path;

use crate::layers::{check, uses};

/// Lowest layer first. Submodules that are not listed belong to their parent's layer.
const LAYERS: &[&str] = &[
    "launcher::descriptors",
    "launcher::keeper",
    "launcher::orphans",
    "local_event",
    "error",
    "log",
    "launcher",
    "apps",
    "json_lines",
    "deployment::inbox",
    "deployment::session::shutdown",
    "deployment::channel::mac",
    "deployment::channel::carrier",
    "deployment::channel::acks",
    "deployment::channel::handover",
    "deployment::store",
    "deployment::worker::signals",
    "deployment::worker",
    "deployment::session::host",
    "deployment::session::routes",
    "deployment::session::actor",
    "deployment::session::registry",
    "deployment::session::channel_service",
    "link",
    "agent",
];

/// The layer of a module, or of something in it.
fn layer<'a>(parts: impl Iterator<Item = &'a str>) -> Option<String> {
    let is_module = |part: &&str| part.chars().all(|letter| letter.is_lowercase() || letter == '_');
    let parts: Vec<&str> = parts.map(str::trim).take_while(is_module).collect();
    let listed =
        (1..=parts.len()).rev().map(|length| parts[..length].join("::")).find(|name| LAYERS.contains(&&**name));
    listed.or_else(|| parts.first().map(|first| (*first).to_owned()))
}

#[test]
fn modules_use_only_those_below() {
    let module = |below: &Path| layer(below.to_str()?.trim_end_matches(".rs").split('/'));
    let arrows = uses(|path| layer(path.split("::")), module);
    assert!(arrows.len() > 40, "the sources were not read: {arrows:?}");
    check(LAYERS, &arrows);
}
