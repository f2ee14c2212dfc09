//! Finds the parts of the product that the benchmarks run: the `rekindle` binary of the same build, and the checkout's Python SDK.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rekindle_launch::{program, python};

const PYTHON_SDK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python");

/// Makes the clusters of this process start their nodes and keepers from the binary beside it.
pub(crate) fn register_binary() -> Result<()> {
    let binary = std::env::current_exe().context("cannot find this executable")?.with_file_name("rekindle");
    ensure!(
        binary.is_file(),
        "{} does not exist\nhint: build both binaries, with `cargo build --workspace --bin rekindle --bin rekindle-bench`",
        binary.display()
    );
    program::register(binary);
    Ok(())
}

/// Offers the Python SDK to interpreters in which it is not installed.
pub(crate) fn register_python_package() -> Result<()> {
    let root = Path::new(PYTHON_SDK);
    let unreadable = || format!("cannot read the Python SDK in {PYTHON_SDK}");
    let project = fs::read_to_string(root.join("pyproject.toml")).with_context(unreadable)?;
    let mut files = Vec::new();
    read_files(root, "rekindle", &mut files).with_context(unreadable)?;
    files.sort_unstable();
    python::register_package(files.leak(), project.leak());
    Ok(())
}

/// Adds the sources in `directory`, with their paths relative to `root`.
fn read_files(root: &Path, directory: &str, files: &mut Vec<(&'static str, &'static [u8])>) -> Result<()> {
    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "__pycache__" {
            continue;
        }
        let path = format!("{directory}/{name}");
        if entry.path().is_dir() {
            read_files(root, &path, files)?;
        } else {
            files.push((path.leak(), fs::read(entry.path())?.leak()));
        }
    }
    Ok(())
}
