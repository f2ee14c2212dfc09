//! Cleanup after benchmarks.

use std::process::Stdio;

use nix::sys::signal::Signal;

use crate::harness::support::{Running, processes_with, rekindle_bench, wait_for};

#[test]
fn an_interrupted_benchmark_leaves_nothing_behind() {
    let endless: [&[&str]; 3] = [
        &["cluster", "write", "--clients", "1", "--seconds", "600"],
        &["load", "--seconds", "600"],
        &["strategies", "ring", "--crashes", "2", "--runs", "100"],
    ];
    for arguments in endless {
        let folder = tempfile::tempdir().expect("a folder");
        let processes = || processes_with("TMPDIR", folder.path().to_str().expect("UTF-8")).len();
        let mut command = rekindle_bench(arguments);
        let mut bench = Running::start(command.env("TMPDIR", folder.path()).stdout(Stdio::null()));
        wait_for("it and three nodes", || processes() >= 4);
        bench.signal(Signal::SIGTERM);
        assert_eq!(bench.ended().code(), Some(143), "{arguments:?}");
        assert_eq!(folder.path().read_dir().expect("a folder").count(), 0, "{arguments:?}");
        wait_for("the end of all that it has started", || processes() == 0);
    }
}
