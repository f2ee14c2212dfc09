//! The deployment engine's modules are layered: each only uses those below it, which prevents dependency cycles.

use std::path::Path;

use crate::layers::{check, uses};

/// Lowest layer first.
const LAYERS: [&str; 16] = [
    "tables",
    "saved",
    "spec",
    "reasons",
    "command",
    "outputs",
    "effect",
    "events",
    "recovery",
    "steps",
    "questions",
    "session",
    "protocols",
    "index",
    "rules",
    "views",
];

/// The layers of the rules: shared helpers first, then one handler per command.
const RULES: [&str; 30] = [
    "context",
    "strategy",
    "version",
    "directives",
    "garbage_collection",
    "placement",
    "session_end",
    "budget",
    "crash_loop",
    "decision",
    "transfer",
    "recovery_start",
    "pause",
    "failure",
    "agent_loss",
    "position",
    "acknowledgement",
    "blocked",
    "deadlock",
    "finish",
    "cancel",
    "checkpoint_request",
    "signal",
    "step",
    "emit",
    "release",
    "relocation",
    "checkpoint",
    "start",
    "rules",
];

#[test]
fn modules_use_only_those_below() {
    let named = |path: &str| path.strip_prefix("deployment::")?.split("::").next().map(|name| name.trim().to_owned());
    let module = |below: &Path| {
        let name = below.strip_prefix("deployment").ok()?.components().next()?.as_os_str().to_str()?;
        Some(name.trim_end_matches(".rs").to_owned())
    };
    let arrows = uses(named, module);
    assert!(arrows.len() > 60, "the sources were not read: {arrows:?}");
    check(&LAYERS, &arrows);
}

#[test]
fn rules_use_only_those_below() {
    let named = |path: &str| path.strip_prefix("deployment::rules::")?.split("::").next().map(str::to_owned);
    let module = |below: &Path| {
        let name = below.strip_prefix("deployment/rules").ok()?.to_str()?;
        Some(name.trim_end_matches(".rs").to_owned())
    };
    let arrows = uses(named, module);
    assert!(arrows.len() > 20, "the sources were not read: {arrows:?}");
    check(&RULES, &arrows);
}

#[test]
#[should_panic(expected = "module `spec` uses `session`, which is not below it")]
fn a_cycle_is_detected() {
    check(&LAYERS, &[("session".to_owned(), "spec".to_owned()), ("spec".to_owned(), "session".to_owned())]);
}
