//! Runs the tests of the Python worker library, if Python is installed.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::Command;

use crate::folder;

/// The library's directory.
pub(crate) fn package() -> PathBuf {
    folder("../clients/python").canonicalize().expect("is there")
}

/// Whether a Python that can run workers is installed. Prints a notice if not.
pub(crate) fn has_python() -> bool {
    let asks = Command::new("python3").args(["-c", "import sys; sys.exit(sys.version_info < (3, 9))"]).status();
    let found = asks.is_ok_and(|status| status.success());
    if !found {
        // Not `eprintln!`, which is shown only if a test fails.
        let _ = writeln!(io::stderr(), "skipped: there is no python3 of version 3.9 or later");
    }
    found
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
