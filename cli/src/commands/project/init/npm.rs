//! Packs the TypeScript SDK as an npm archive, on which a project that `rekindle init` creates depends.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use rekindle_console::apps::describe::node;
use serde_json::{Value, json};

/// The path that the templates' `package.json` names.
pub(super) const ARCHIVE: &str = "vendor/rekindle.tgz";

/// Compiles the SDK, installs it in the project, and returns its archive.
///
/// Without a working compiler, the archive holds the source, which `npm install` compiles with the project's own.
pub(super) fn install_and_pack(project: &Path) -> Result<Vec<u8>> {
    let unpacked = node::unpack()?;
    let package = unpacked.path();
    let outcome = Command::new("node").arg(package.join("bin/install.js")).arg(".").current_dir(project).output();
    let (directories, scripts) = if outcome.is_ok_and(|output| output.status.success()) {
        (vec!["dist"], json!({}))
    } else {
        (vec!["bin", "src"], json!({"postinstall": "node bin/install.js"}))
    };
    let manifest_file = package.join("package.json");
    let mut manifest: Value = serde_json::from_slice(&fs::read(&manifest_file)?)?;
    manifest["scripts"] = scripts;
    fs::write(&manifest_file, format!("{manifest:#}\n"))?;

    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    archive.mode(tar::HeaderMode::Deterministic);
    archive.append_path_with_name(&manifest_file, "package/package.json")?;
    for directory in directories {
        archive.append_dir_all(Path::new("package").join(directory), package.join(directory))?;
    }
    Ok(archive.into_inner()?.finish()?)
}
