//! This crate's modules are layered: each only uses those below it, which prevents dependency cycles.

use std::path::Path;

use crate::layers::{check, uses};

/// Lowest layer first. Submodules belong to their parent's layer.
const LAYERS: &[&str] = &["error", "apps", "json_lines", "dispatch", "link", "agent"];

#[test]
fn modules_use_only_those_below() {
    let module = |below: &Path| below.to_str()?.split(['/', '.']).next().map(str::to_owned);
    let arrows = uses(|path| path.split("::").next().map(str::to_owned), module);
    assert!(arrows.len() > 5, "the sources were not read: {arrows:?}");
    check(LAYERS, &arrows);
}
