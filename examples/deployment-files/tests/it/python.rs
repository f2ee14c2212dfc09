//! Runs the tests of the Python worker library, if Python is installed.

use std::path::PathBuf;
use std::process::Command;

pub(crate) use rekindle_testkit::has_python;

use crate::folder;

/// The library's directory.
pub(crate) fn package() -> PathBuf {
    folder("../../clients/python").canonicalize().expect("is there")
}

#[test]
fn the_library_passes_its_own_tests() {
    if !has_python() {
        return;
    }
    let mut tests = Command::new("python3");
    let output = tests.args(["-m", "unittest", "discover", "-s", "tests", "-t", "."]).current_dir(package()).output();
    let output = output.expect("python3 runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("Ran 0 tests"), "{said}");
}
