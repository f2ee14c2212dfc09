//! Apps in TypeScript and JavaScript. The binary carries the SDK's source, so that they need no package registry.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use tokio::process::Command;

use super::run_in_directory_of;

const PACKAGE: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/typescript.rs"));

/// Installs the SDK beside the app if it is missing, compiles the app, and writes its manifest.
pub(super) async fn describe(file: &Path, out: &Path) -> Result<()> {
    let package = tempfile::tempdir()?;
    for (name, text) in PACKAGE {
        let path = package.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| fs::write(&path, text))
            .context("cannot unpack the TypeScript SDK")?;
    }
    let mut command = Command::new("node");
    command.arg(package.path().join("bin/prepare.js")).args([file, out]);
    run_in_directory_of(file, &mut command, "install Node 20 or later").await
}
