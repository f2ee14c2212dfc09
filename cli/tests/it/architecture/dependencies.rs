//! Dependencies between the workspace's crates go in one direction only (see ARCHITECTURE.md).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The workspace crates that each crate may depend on, excluding dev-dependencies.
const ALLOWED: &[(&str, &[&str])] = &[
    ("rekindle-os", &[]),
    ("rekindle-files", &["rekindle-os"]),
    ("rekindle-keeper", &["rekindle-os"]),
    ("rekindle-protocol", &[]),
    ("rekindle-statemachine", &["rekindle-protocol"]),
    ("rekindle-net", &["rekindle-os", "rekindle-files", "rekindle-statemachine"]),
    ("rekindle-proto", &["rekindle-protocol", "rekindle-statemachine"]),
    ("rekindle-rpc", &["rekindle-net", "rekindle-proto", "rekindle-statemachine"]),
    (
        "rekindle-node",
        &[
            "rekindle-os",
            "rekindle-files",
            "rekindle-net",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-statemachine",
        ],
    ),
    (
        "rekindle-blobs",
        &[
            "rekindle-files",
            "rekindle-net",
            "rekindle-proto",
            "rekindle-protocol",
            "rekindle-rpc",
            "rekindle-statemachine",
        ],
    ),
    ("rekindle-launch", &["rekindle-os", "rekindle-files", "rekindle-keeper", "rekindle-protocol"]),
    ("rekindle-wire", &["rekindle-protocol", "rekindle-statemachine"]),
    ("rekindle-app-core", &["rekindle-protocol", "rekindle-statemachine", "rekindle-wire"]),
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
            "rekindle-statemachine",
            "rekindle-wire",
        ],
    ),
    (
        "rekindle-agent",
        &[
            "rekindle-processes",
            "rekindle-os",
            "rekindle-app-core",
            "rekindle-wire",
            "rekindle-blobs",
            "rekindle-launch",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-net",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-statemachine",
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
            "rekindle-statemachine",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-launch",
        ],
    ),
    (
        "rekindle-local",
        &[
            "rekindle-os",
            "rekindle-app-core",
            "rekindle-wire",
            "rekindle-files",
            "rekindle-keeper",
            "rekindle-protocol",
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
            "rekindle-statemachine",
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
            "rekindle-statemachine",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-net",
            "rekindle-console",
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
            "rekindle-statemachine",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-node",
            "rekindle-agent",
            "rekindle-net",
            "rekindle-console",
            "rekindle-local",
            "rekindle-web",
            "rekindle-telemetry",
            "rekindle-bench",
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
            "rekindle-app-core",
            "rekindle-wire",
            "rekindle-sdk",
            "rekindle-net",
            "rekindle-node",
            "rekindle-proto",
            "rekindle-rpc",
            "rekindle-protocol",
            "rekindle-statemachine",
            "rekindle-virtual",
        ],
    ),
    ("my-app", &["rekindle-sdk"]),
    ("rekindle-virtual", &[]),
    ("rekindle-testkit", &[]),
];

/// Crates that must not depend on anything in `IMPURE`.
const PURE: [&str; 4] = ["rekindle-wire", "rekindle-app-core", "rekindle-protocol", "rekindle-statemachine"];
const IMPURE: [&str; 5] = ["tokio", "openraft", "tonic", "rocksdb", "tracing"];

/// The direct dependencies of every workspace crate, excluding dev-dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let packages = metadata["packages"].as_array().expect("packages");
    packages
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

/// The agent's shell uses only these modules of the state machine, and applies no log entry.
#[test]
fn the_agent_uses_only_the_types_of_the_state_machine() {
    const ALLOWED_MODULES: &[&str] = &[
        "agents",
        "apps",
        "backoff",
        "command",
        "features",
        "ids",
        "import",
        "spec",
        "limits",
        "printable",
        "saved",
        "traits",
    ];
    let built = |path: &Path| {
        ["agent/src", "agent/processes/src", "agent/wire/src", "foundation/blobs/src"]
            .iter()
            .any(|root| path.starts_with(root))
    };
    for (path, code) in sources().into_iter().filter(|(path, _)| built(path)) {
        for (at, name) in code.match_indices("rekindle_statemachine::") {
            let word =
                code[at + name.len()..].split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or_default();
            assert!(ALLOWED_MODULES.contains(&word), "{} uses `{word}` of the state machine", path.display());
        }
    }
}
