//! Modules import only the layers below them (see ARCHITECTURE.md). Imports of types and of re-exported names count.

use rekindle_testkit::imports::{self, Files, Graph, is_within};

use crate::harness::support::root;

const CRATES: &[&str] = &[
    "agent",
    "agent/app-core",
    "agent/processes",
    "agent/keeper",
    "agent/wire",
    "cli",
    "clients/rust",
    "clients/rust-macros",
    "clients/rust-sdk",
    "foundation/blobs",
    "crates/console",
    "foundation/files",
    "foundation/launch",
    "crates/local",
    "foundation/net",
    "foundation/os",
    "crates/telemetry",
    "crates/web",
    "node",
    "proto",
    "foundation/rpc",
    "protocol",
    "statemachine",
    "tools/bench",
];

/// A crate, a module in it, and that module's layers from the lowest to the highest.
const LAYERS: &[(&str, &str, &str)] = &[
    (
        "statemachine",
        "",
        "cost backoff ids shared limits printable reply cluster encoding apps deployment command machine codec",
    ),
    ("statemachine", "apps::", "model history state rules views"),
    ("agent/app-core", "", "journal channels interactions supervisor session hosting"),
    ("agent", "", "error heap apps json_lines link agent"),
    (
        "protocol",
        "recovery::",
        "policy run channels availability points fixpoint line stable explain plan analysis table endless",
    ),
    ("protocol", "recovery::table::", "rows space undo coarse render"),
    (
        "statemachine",
        "deployment::",
        "tables saved spec reasons command outputs effect events recovery steps questions session protocols index \
         rules views",
    ),
    (
        "statemachine",
        "deployment::rules::",
        "context strategy version directives garbage_collection placement session_end budget crash_loop decision \
         transfer recovery_start pause failure agent_loss position acknowledgement blocked deadlock finish cancel \
         checkpoint_request signal step emit release relocation checkpoint start",
    ),
];

/// The crates whose import cycles are limited to [`MAX_CYCLE_FILES`].
const SMALL_CYCLES: [&str; 3] = ["statemachine", "agent/app-core", "clients/rust-sdk"];
const MAX_CYCLE_FILES: usize = 5;

/// The modules of the state machine that may import the reader of stored deployments. "" is the crate's root.
const READERS: [&str; 4] = ["", "command", "machine", "codec"];

fn sources(name: &str) -> Files {
    imports::read(&root().join(name).join("src"))
}

/// The imports in a crate that break its [`LAYERS`].
fn violations(name: &str, files: &Files) -> Vec<String> {
    let graph = Graph::of(files);
    let mut found = Vec::new();
    for (_, parent, layers) in LAYERS.iter().filter(|(layered, ..)| *layered == name) {
        let layers: Vec<String> = layers.split(' ').map(|layer| format!("{parent}{layer}")).collect();
        let layers: Vec<&str> = layers.iter().map(String::as_str).collect();
        found.extend(graph.upward_imports(&layers));
        let unlayered = graph.unlayered(&layers).into_iter().filter(|module| module.starts_with(parent));
        found.extend(unlayered.map(|module| format!("`{module}` has no layer")));
    }
    found
}

#[test]
fn modules_use_only_those_below() {
    for name in CRATES.iter().filter(|name| LAYERS.iter().any(|(layered, ..)| layered == *name)) {
        assert_eq!(violations(name, &sources(name)), [""; 0], "in {name}");
    }
}

#[test]
fn a_planted_upward_import_is_found() {
    for (name, file, import, expected) in [
        ("statemachine", "apps/model/planted.rs", "use crate::apps::Apps;", "apps::model::planted -> apps::state"),
        ("agent/app-core", "journal/planted.rs", "use crate::Engine;", "journal::planted -> hosting::engine"),
    ] {
        let mut files = sources(name);
        files.insert(file.to_owned(), import.to_owned());
        assert_eq!(violations(name, &files), [expected]);
    }
}

#[test]
fn product_crates_have_no_import_cycles() {
    for name in CRATES {
        let graph = Graph::of(&sources(name)).top_level();
        let hint = "move the items that these modules share into a module that imports none of them";
        assert!(graph.cycles().is_empty(), "{name}: {:?}\nhint: {hint}", graph.cycles());
    }
}

#[test]
fn import_cycles_within_a_layer_are_small() {
    for name in SMALL_CYCLES {
        for cycle in Graph::of(&sources(name)).cycles() {
            assert!(cycle.len() <= MAX_CYCLE_FILES, "{name}: {cycle:?}");
        }
    }
}

#[test]
fn only_dispatch_and_codecs_import_the_rules_of_stored_deployments() {
    let graph = Graph::of(&sources("statemachine"));
    let entering: Vec<_> =
        graph.imports().filter(|(from, to)| is_within(to, "deployment") && !is_within(from, "deployment")).collect();
    assert!(!entering.is_empty());
    for (from, to) in entering {
        assert!(READERS.iter().any(|module| is_within(from, module)), "{from} -> {to}");
    }
}
