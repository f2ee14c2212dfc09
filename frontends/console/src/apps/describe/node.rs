//! Compiles a TypeScript or JavaScript app, and obtains its manifest. The binary embeds the SDK's source, so these apps need no package
//! registry.

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use rekindle_launch::python::{Files, Variables};
use tokio::process::Command;

use super::run_in_directory_of;
use crate::apps::target::Target;

static PACKAGE: OnceLock<Files> = OnceLock::new();

/// Registers the SDK's source. The binary embeds it, so that an edit of the SDK recompiles no library.
pub fn register_package(package: Files) {
    PACKAGE.get_or_init(|| package);
}

/// Installs the SDK in the project if it is missing, compiles the app, and writes its manifest.
pub(super) async fn describe(target: &Target, out: &Path, variables: &Variables) -> Result<()> {
    prepare(target, out, variables, &[]).await
}

/// Compiles a file without loading it, and returns the SDK's command `verb` for the result.
pub async fn command(target: &Target, verb: &str) -> Result<Command> {
    let [launcher, entry] = compile(target).await?;
    let mut command = Command::new("node");
    command.args(["--enable-source-maps", launcher.as_str(), verb, entry.as_str()]);
    command.env("REKINDLE", rekindle_launch::program::path()?);
    Ok(command)
}

/// Compiles an app file, and returns the paths of its launcher and of the compiled file.
pub async fn compile(target: &Target) -> Result<[String; 2]> {
    let out = rekindle_files::temporary_file()?;
    prepare(target, out.path(), &Variables::default(), &["--compile-only"]).await?;
    Ok(serde_json::from_slice(&fs::read(out.path())?)?)
}

/// Writes the SDK's source to a temporary directory.
pub fn unpack() -> Result<tempfile::TempDir> {
    let package = rekindle_files::temporary_directory("rekindle-sdk-")?;
    for (name, text) in *PACKAGE.get().context("this program does not include the TypeScript SDK")? {
        let path = package.path().join(name);
        fs::create_dir_all(path.parent().unwrap_or(&path))
            .and_then(|()| fs::write(&path, text))
            .context("cannot unpack the TypeScript SDK")?;
    }
    Ok(package)
}

async fn prepare(target: &Target, out: &Path, variables: &Variables, flags: &[&str]) -> Result<()> {
    let package = unpack()?;
    let mut command = Command::new("node");
    command.arg(package.path().join("bin/prepare.js")).args([&target.file, out, &target.project.root]).envs(variables);
    command.args(flags);
    run_in_directory_of(&target.file, &mut command, "install Node 20 or later").await
}
