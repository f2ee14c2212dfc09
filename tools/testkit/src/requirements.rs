//! Tests that need another program.

use std::io::{self, Write};
use std::process::Command;

/// Reports that a test cannot run on this machine. In CI, that fails the test.
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CI").is_none_or(|value| value.is_empty()), "CI must not skip a test: {reason}");
    // The test harness would capture `eprintln!`.
    let _ = writeln!(io::stderr(), "skipped: {reason}");
}

/// Whether a Python that can run workers is installed. [Skips](skip) the test if not.
pub fn has_python() -> bool {
    let status = Command::new("python3").args(["-c", "import sys; sys.exit(sys.version_info < (3, 9))"]).status();
    let found = status.is_ok_and(|status| status.success());
    if !found {
        skip("there is no python3 of version 3.9 or later");
    }
    found
}
