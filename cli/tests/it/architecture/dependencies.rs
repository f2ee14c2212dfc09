//! Dependencies between the workspace's crates go in one direction only (see ARCHITECTURE.md).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::harness::support::root;

/// The workspace crates that each crate may depend on, excluding dev-dependencies.
const ALLOWED: &[(&str, &[&str])] = &[
    ("rekindle-os", &[]),
    ("rekindle-files", &["rekindle-os"]),
    ("rekindle-keeper", &["rekindle-os"]),
    ("rekindle-protocol", &[]),
    ("rekindle-model", &["rekindle-protocol"]),
    ("rekindle-legacy", &["rekindle-protocol", "rekindle-model"]),
    ("rekindle-state", &["rekindle-protocol", "rekindle-model", "rekindle-legacy"]),
    ("rekindle-statemachine", &["rekindle-protocol", "rekindle-model", "rekindle-legacy", "rekindle-state"]),
    ("rekindle-net", &["rekindle-os", "rekindle-files"]),
    ("rekindle-proto", &["rekindle-protocol", "rekindle-model"]),
    ("rekindle-rpc", &["rekindle-net", "rekindle-proto", "rekindle-model"]),
    (
        "rekindle-node",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-net",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-legacy",
            "rekindle-state",
            "rekindle-statemachine",
        ],
    ),
    (
        "rekindle-blobs",
        &["rekindle-files", "rekindle-net", "rekindle-proto", "rekindle-protocol", "rekindle-rpc", "rekindle-model"],
    ),
    ("rekindle-launch", &["rekindle-os", "rekindle-files", "rekindle-protocol"]),
    ("rekindle-wire", &["rekindle-protocol", "rekindle-model"]),
    ("rekindle-agent-core", &["rekindle-protocol", "rekindle-model", "rekindle-wire"]),
    (
        "rekindle-processes",
        &[
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-launch",
            "rekindle-os",
            "rekindle-proto",
            "rekindle-protocol",
            "rekindle-net",
            "rekindle-model",
            "rekindle-wire",
        ],
    ),
    (
        "rekindle-agent",
        &[
            "rekindle-processes",
            "rekindle-os",
            "rekindle-agent-core",
            "rekindle-wire",
            "rekindle-blobs",
            "rekindle-launch",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-net",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-model",
        ],
    ),
    (
        "rekindle-console",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-net",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-launch",
        ],
    ),
    (
        "rekindle-local",
        &[
            "rekindle-os",
            "rekindle-agent-core",
            "rekindle-wire",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-state",
            "rekindle-statemachine",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-node",
            "rekindle-agent",
            "rekindle-net",
            "rekindle-launch",
            "rekindle-console",
        ],
    ),
    (
        "rekindle-web",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-model",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-net",
            "rekindle-console",
        ],
    ),
    (
        "rekindle-telemetry",
        &[
            "rekindle-files",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-node",
            "rekindle-agent",
            "rekindle-net",
            "rekindle-console",
            "rekindle-web",
        ],
    ),
    (
        "rekindle-bench",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-state",
            "rekindle-statemachine",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-net",
            "rekindle-console",
            "rekindle-launch",
            "rekindle-node",
            "rekindle-local",
            "rekindle-sdk",
        ],
    ),
    (
        "rekindle",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-node",
            "rekindle-agent",
            "rekindle-net",
            "rekindle-console",
            "rekindle-local",
            "rekindle-web",
            "rekindle-telemetry",
            "rekindle-sdk",
        ],
    ),
    ("rekindle-worker", &[]),
    ("rekindle-macros", &["rekindle-protocol"]),
    ("rekindle-sdk", &["rekindle-macros"]),
    ("rekindle-examples", &["rekindle-sdk", "rekindle-worker"]),
    (
        "rekindle-jepsen",
        &[
            "rekindle-agent-core",
            "rekindle-wire",
            "rekindle-sdk",
            "rekindle-net",
            "rekindle-node",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-model",
            "rekindle-state",
            "rekindle-statemachine",
            "rekindle-virtual",
        ],
    ),
    ("my-app", &["rekindle-sdk"]),
    ("rekindle-virtual", &[]),
    ("rekindle-testkit", &[]),
];

/// Crates that must not depend on anything in `IMPURE`.
const PURE: [&str; 7] = [
    "rekindle-model",
    "rekindle-legacy",
    "rekindle-state",
    "rekindle-wire",
    "rekindle-agent-core",
    "rekindle-protocol",
    "rekindle-statemachine",
];
const IMPURE: [&str; 5] = ["tokio", "openraft", "tonic", "rocksdb", "tracing"];

/// The workspace's crates, as `cargo metadata` describes them.
fn packages() -> Vec<Value> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

fn text(value: &Value) -> String {
    value.as_str().expect("text").to_owned()
}

/// The direct dependencies of every workspace crate, excluding dev-dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    packages()
        .iter()
        .map(|package| {
            let dependencies = package["dependencies"].as_array().expect("dependencies");
            let used = dependencies.iter().filter(|dependency| dependency["kind"] != "dev");
            (text(&package["name"]), used.map(|dependency| text(&dependency["name"])).collect())
        })
        .collect()
}

#[test]
fn crates_use_only_what_the_architecture_allows() {
    let dependencies = dependencies();
    let known: BTreeSet<&str> = ALLOWED.iter().map(|(name, _)| *name).collect();
    let present: BTreeSet<&str> = dependencies.keys().map(String::as_str).collect();
    assert_eq!(known, present, "a crate is missing in the list of allowed arrows, or gone");
    for &(name, allowed) in ALLOWED {
        for used in dependencies[name].iter().filter(|used| present.contains(used.as_str())) {
            assert!(allowed.contains(&used.as_str()), "{name} must not use {used}");
        }
    }
}

/// The names of the crates in or below a directory of the workspace.
fn crates_in(directory: &str) -> BTreeSet<String> {
    let directory = root().join(directory);
    let is_inside = |package: &&Value| Path::new(&text(&package["manifest_path"])).starts_with(&directory);
    let names: BTreeSet<String> = packages().iter().filter(is_inside).map(|package| text(&package["name"])).collect();
    assert!(!names.is_empty(), "{} has no crate", directory.display());
    names
}

/// Fails if a crate in `directory` depends on one of the `forbidden` crates, directly or through others.
fn assert_independent(directory: &str, forbidden: &BTreeSet<String>) {
    let dependencies = dependencies();
    let mut seen = BTreeSet::new();
    let mut open: Vec<String> = crates_in(directory).into_iter().collect();
    while let Some(name) = open.pop() {
        for used in dependencies.get(&name).into_iter().flatten() {
            assert!(!forbidden.contains(used), "{directory}/ depends on {used}, through {name}");
            if seen.insert(used) {
                open.push(used.clone());
            }
        }
    }
}

#[test]
fn the_foundation_needs_neither_the_state_machine_nor_the_agent() {
    assert_independent("foundation", &(&crates_in("statemachine") | &crates_in("agent")));
}

#[test]
fn the_binary_contains_no_benchmark_or_other_tool() {
    assert_independent("cli", &crates_in("tools"));
}

/// So a changed rule recompiles none of them, and an agent can apply no log entry.
#[test]
fn agents_and_clients_need_only_the_model_of_the_state_machine() {
    let above_the_model = &crates_in("statemachine") - &crates_in("statemachine/model");
    for directory in ["agent", "clients", "connectors", "frontends/console", "frontends/web", "proto"] {
        assert_independent(directory, &above_the_model);
    }
}

#[test]
fn pure_crates_have_no_impure_dependencies() {
    let dependencies = dependencies();
    for name in PURE {
        for impure in IMPURE {
            assert!(!dependencies[name].contains(impure), "{name} must not use {impure}");
        }
    }
}

/// Every source file of the workspace, by its path from the root, without comments.
pub(super) fn sources() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut sources = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("readable") {
            let path = entry.expect("readable").path();
            let below = path.strip_prefix(root).expect("below the root").to_path_buf();
            if path.is_dir() {
                if !below.starts_with("target") && !below.starts_with(".git") {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") && !below.ends_with("dependencies.rs")
            {
                let text = std::fs::read_to_string(&path).expect("UTF-8");
                let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
                sources.push((below, code.collect::<Vec<_>>().join("\n")));
            }
        }
    }
    sources
}

#[test]
fn only_the_raft_directory_names_openraft() {
    let elsewhere = |path: &Path| !path.starts_with("node/src/raft");
    for (path, code) in sources().into_iter().filter(|(path, _)| elsewhere(path)) {
        assert!(!code.contains("openraft"), "{} names openraft", path.display());
    }
}

/// Re-exporting a crate would create a hidden dependency.
#[test]
fn no_crate_re_exports_another() {
    for (path, code) in sources() {
        let hidden = code.lines().find(|line| {
            let line = line.trim_start();
            line.starts_with("pub use rekindle_") && (line.contains(" as ") || !line.contains("::"))
        });
        assert_eq!(hidden, None, "in {}", path.display());
    }
}
