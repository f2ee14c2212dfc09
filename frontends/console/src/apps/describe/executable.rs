//! Obtains the manifest of an app that is an executable, such as a Rust app, by running `FILE describe --out PATH`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rekindle_launch::python::Variables;
use tokio::process::Command;

use super::{Description, run_in_directory_of};

/// Judges by content, because some file systems mark every file as executable.
pub(super) fn is_program(file: &Path) -> bool {
    let mut magic = [0; 4];
    // Opening a pipe would block, and reading it would consume a deployment file.
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && (magic == *b"\x7fELF" || magic.starts_with(b"#!"))
}

pub(super) async fn describe(file: &Path, out: &Path, variables: &Variables) -> Result<()> {
    let mut command = Command::new(file);
    command.envs(variables);
    run_in_directory_of(file, command.args(["describe", "--out"]).arg(out), "make it executable with `chmod +x`").await
}

/// Sets the app's directory: the one that the manifest names, or else that of the protocol. The executable's own location is only a
/// fallback, because it is usually a build directory.
pub(super) fn locate(app: &mut Description) -> Result<()> {
    let home = app.directory.clone();
    let protocol: Option<PathBuf> = app.manifest.get("protocol");
    let elsewhere = protocol.as_ref().filter(|it| it.is_absolute() || it.starts_with(".."));
    let directory = app.manifest.take::<Option<PathBuf>>("directory")?;
    let directory = directory.or(elsewhere.map(|protocol| protocol.with_file_name(""))).unwrap_or_default();
    match &protocol {
        Some(protocol) => app.manifest.set("protocol", &protocol.strip_prefix(&directory).unwrap_or(protocol))?,
        // Unless the manifest names a directory, this is the build directory, whose files must not be bundled.
        None => app.has_sources = !directory.as_os_str().is_empty(),
    }
    let directory = home.join(directory);
    app.directory = directory.canonicalize().with_context(|| {
        format!("cannot find the app's directory {}\nhint: build the app on this host", directory.display())
    })?;

    let command: Vec<PathBuf> = app.manifest.get("command").unwrap_or_default();
    if let Some(program) = command.first().filter(|program| program.components().count() > 1)
        && let Some(found) = [&home, &app.directory].into_iter().find_map(|base| base.join(program).canonicalize().ok())
        && found.starts_with(&home)
    {
        app.manifest.replace_program(program, found.to_str().context("the path of the executable is not UTF-8")?)?;
        app.executables.push(found);
    }
    Ok(())
}
