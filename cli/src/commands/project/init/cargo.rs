//! Copies the Rust SDK's source into a project that `rekindle init` creates, and makes the project depend on it by path.

use anyhow::{Context, Result};
use toml::{Table, Value};

use crate::embedded::{RUST_CRATES, RUST_WORKSPACE};

pub(super) const MANIFEST: &str = "Cargo.toml";
/// Has a directory for each crate.
pub(super) const VENDOR: &str = "vendor/rekindle";
/// Where the template finds the SDK as a member of this workspace.
const SDK_IN_WORKSPACE: &str = "../../../clients/rust-sdk";
/// Tells Cargo that the template does not inherit the lints of this workspace.
const NO_LINTS: &str = "\n[lints]\n";
/// Cargo's own directories beside the executables.
const RESERVED_NAMES: [&str; 4] = ["build", "deps", "examples", "incremental"];

/// Adapts the template's manifest, in which the package has the app's name.
pub(super) fn project_manifest(template: &str, app: &str) -> String {
    let manifest = template.replace(SDK_IN_WORKSPACE, &format!("{VENDOR}/rekindle-sdk")).replace(NO_LINTS, "");
    if app.starts_with(|first: char| first.is_ascii_digit()) || RESERVED_NAMES.contains(&app) {
        return manifest.replace(&format!("name = \"{app}\""), &format!("name = \"app-{app}\""));
    }
    manifest
}

/// The files of the SDK's crates, by their paths in the project.
pub(super) fn vendored() -> Result<Vec<(String, Vec<u8>)>> {
    let root: Table = RUST_WORKSPACE.parse()?;
    let mut vendored = Vec::new();
    for (package, files) in RUST_CRATES {
        for (name, content) in *files {
            let content = match *name {
                MANIFEST => standalone(str::from_utf8(content)?.parse()?, &root["workspace"])?.to_string().into_bytes(),
                _ => content.to_vec(),
            };
            vendored.push((format!("{VENDOR}/{package}/{name}"), content));
        }
    }
    Ok(vendored)
}

/// A manifest that builds only the library, and inherits nothing.
fn standalone(mut manifest: Table, workspace: &Value) -> Result<Table> {
    manifest.retain(|key, _| !["dev-dependencies", "example", "test", "bench", "lints"].contains(&key));
    for (key, value) in inherited(&mut manifest, "package") {
        *value = workspace["package"].get(key).context("the workspace lacks a key of the package")?.clone();
    }
    for section in ["dependencies", "build-dependencies"] {
        for (name, own) in inherited(&mut manifest, section) {
            let shared = workspace["dependencies"].get(name).context("the workspace lacks a dependency")?;
            *own = dependency(name, shared, own).into();
        }
    }
    // Cargo hides the warnings of other dependencies, but not of those with a path.
    manifest.extend("lints.rust.warnings = 'allow'".parse::<Table>()?);
    Ok(manifest)
}

fn inherited<'a>(manifest: &'a mut Table, section: &str) -> Vec<(&'a String, &'a mut Value)> {
    let entries = manifest.get_mut(section).and_then(Value::as_table_mut).into_iter().flatten();
    entries.filter(|(_, value)| value.get("workspace").is_some()).collect()
}

fn dependency(name: &str, shared: &Value, own: &Value) -> Table {
    let mut keys =
        shared.as_table().cloned().unwrap_or_else(|| Table::from_iter([("version".to_owned(), shared.clone())]));
    keys.extend(own.as_table().cloned().unwrap_or_default());
    keys.remove("workspace");
    if let Some(features) = keys.get_mut("features") {
        let lists = [shared, own].into_iter().filter_map(|entry| entry.get("features")?.as_array());
        *features = Value::Array(lists.flatten().cloned().collect());
    }
    if let Some(path) = keys.get_mut("path") {
        *path = format!("../{name}").into();
    }
    keys
}
