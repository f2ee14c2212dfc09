//! Modules import only the layers below them (see ARCHITECTURE.md). Imports of types and of re-exported names count.

use std::collections::BTreeSet;

use rekindle_testkit::imports::{self, Files, Graph};

use crate::harness::support::root;

/// The crates whose top-level modules form no cycle. In the model, the data of a session is one layer of several modules.
const CRATES: &[&str] = &[
    "agent",
    "agent/core",
    "agent/processes",
    "agent/keeper",
    "agent/wire",
    "cli",
    "clients/rust",
    "clients/rust-macros",
    "clients/rust-sdk",
    "connectors/blobs",
    "frontends/console",
    "foundation/files",
    "foundation/launch",
    "frontends/local",
    "foundation/net",
    "foundation/os",
    "frontends/telemetry",
    "frontends/web",
    "node",
    "proto",
    "connectors/rpc",
    "protocol",
    "statemachine",
    "statemachine/legacy",
    "statemachine/state",
    "tools/bench",
];

/// A crate, a module in it, and that module's layers from the lowest to the highest. `+` joins the modules of one layer.
const LAYERS: &[(&str, &str, &str)] = &[
    (
        "statemachine/model",
        "",
        "shared ids cluster::limits printable reply cluster encoding limits values \
         journal+interactions+rollback+revision+session+effect report command recovery directive import codec",
    ),
    ("statemachine/state", "", "history tables entry state codec"),
    ("statemachine", "", "rules views machine"),
    ("agent/core", "", "journal channels interactions supervisor session hosting"),
    (
        "node",
        "",
        "runtime error net admission storage config state history raft membership leases backup access leader services start",
    ),
    ("agent", "", "error heap shell json_lines link agent"),
    (
        "protocol",
        "recovery::",
        "policy run channels availability points fixpoint line stable explain plan analysis table endless",
    ),
    ("protocol", "recovery::table::", "rows space undo coarse render"),
    (
        "statemachine/legacy",
        "",
        "limits tables saved spec reasons command outputs directive events recovery steps questions session deployments \
         index rules acknowledgements view replay import summaries stable_line codec",
    ),
    (
        "statemachine/legacy",
        "rules::",
        "context strategy version directives garbage_collection placement session_end budget crash_loop decision \
         transfer recovery_start pause failure agent_loss position acknowledgement blocked deadlock finish cancel \
         checkpoint_request signal step emit release relocation checkpoint start",
    ),
];

/// The crates whose import cycles are limited to [`MAX_CYCLE_FILES`].
const SMALL_CYCLES: [&str; 6] = [
    "statemachine",
    "statemachine/legacy",
    "statemachine/model",
    "statemachine/state",
    "agent/core",
    "clients/rust-sdk",
];
const MAX_CYCLE_FILES: usize = 5;

/// For each crate that depends on the reader of old data, the files that may name it.
const READERS: &[(&str, &[&str])] = &[
    ("statemachine/state", &["codec.rs", "entry.rs", "state.rs"]),
    ("statemachine", &["machine/legacy.rs"]),
    ("node", &["leader/queries/stored.rs", "services/dispatch/lookup.rs", "services/sessions/imports.rs"]),
];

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
        let unlayered =
            graph.unlayered(&layers).into_iter().filter(|module| !module.is_empty() && module.starts_with(parent));
        found.extend(unlayered.map(|module| format!("`{module}` has no layer")));
    }
    found
}

#[test]
fn modules_use_only_those_below() {
    for name in LAYERS.iter().map(|(name, ..)| *name).collect::<BTreeSet<_>>() {
        assert_eq!(violations(name, &sources(name)), [""; 0], "in {name}");
    }
}

#[test]
fn a_planted_upward_import_is_found() {
    for (name, file, import, expected) in [
        ("statemachine", "rules/planted.rs", "use crate::StateMachine;", "rules::planted -> machine"),
        ("statemachine/model", "session/planted.rs", "use crate::directive::ToAgent;", "session::planted -> directive"),
        ("node", "leader/planted.rs", "use crate::services::server;", "leader::planted -> services::server"),
        ("agent/core", "journal/planted.rs", "use crate::Engine;", "journal::planted -> hosting::engine"),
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
fn no_live_rule_imports_the_reader_of_old_data() {
    for (name, allowed) in READERS {
        let files = sources(name);
        let naming = files.iter().filter(|(file, text)| !file.contains("tests") && text.contains("rekindle_legacy::"));
        assert_eq!(naming.map(|(file, _)| file.as_str()).collect::<Vec<_>>(), *allowed, "in {name}");
    }
}

/// There is one engine. `App` begins only the names of types that describe a deployed app, and those that gRPC fixes.
#[test]
fn the_state_machine_has_no_type_with_the_prefix_app() {
    for name in ["statemachine", "statemachine/model", "statemachine/state"] {
        for (file, text) in sources(name) {
            let definitions =
                ["struct App", "enum App", "type App"].into_iter().flat_map(|start| text.split(start).skip(1));
            let prefixed = definitions.filter(|rest| rest.starts_with(char::is_uppercase));
            assert_eq!(prefixed.count(), 0, "in {name}/src/{file}");
        }
    }
}
