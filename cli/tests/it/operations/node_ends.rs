//! Node exits: each has a message and its own exit status.

use std::fs;
use std::process::{Command, Stdio};

use rekindle_testkit::reserve_port;
use tempfile::TempDir;

use crate::harness::stream::Site;
use crate::harness::support::{REKINDLE, Running, finish, rekindle, wait_for};

/// Starts a single node with a file size limit of 512 KiB, which simulates a full disk.
fn confined(folder: &TempDir, port: u16) -> Running {
    let mut shell = Command::new("bash");
    let script = "ulimit -f 512; exec \"$0\" \"$@\"";
    shell.args(["-c", script, REKINDLE, "node", "start", "--id", "1", "--data-dir"]);
    shell.arg(folder.path().join("data")).args(["--peers", &format!("1=127.0.0.1:{port}")]);
    let log = fs::File::create(folder.path().join("log")).expect("writable");
    Running::start(shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log))
}

#[test]
fn a_node_reports_a_full_disk_on_exit_and_at_its_next_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = reserve_port();
    let mut node = confined(&folder, port);
    let protocol = folder.path().join("big.scr");
    let endpoint = format!("127.0.0.1:{port}");
    let mut number = 0;
    let mut ended = None;
    wait_for("the disk to be full", || {
        number += 1;
        let padding = "x".repeat(100);
        let messages: String = (0..100).map(|part| format!("m{number}_{part}_{padding}() from A to B; ")).collect();
        let text = format!("global protocol P{number}(role A, role B) {{ {messages} }}\n");
        fs::write(&protocol, text).expect("writable");
        let mut register = rekindle(["protocol", "register", "--timeout", "1s", "--endpoints", &endpoint]);
        // Ignore the result, because the node may have exited.
        finish(register.arg(&protocol));
        ended = node.0.try_wait().expect("a child");
        ended.is_some()
    });
    let said = fs::read_to_string(folder.path().join("log")).expect("readable");
    assert_eq!(ended.and_then(|status| status.code()), Some(11), "{said}");
    assert!(said.lines().any(|line| line.starts_with("rekindle: the node exits because the disk is full")), "{said}");

    let again = fs::File::create(folder.path().join("again")).expect("writable");
    let mut start = rekindle(["node", "start", "--id", "1", "--peers", &format!("1={endpoint}"), "--data-dir"]);
    let _node = Running::start(start.arg(folder.path().join("data")).stdout(Stdio::null()).stderr(again));
    wait_for("the next start to repeat it", || {
        let said = fs::read_to_string(folder.path().join("again")).expect("readable");
        said.contains("the previous run of this node exited unexpectedly") && said.contains("the disk is full")
    });
}

#[test]
fn a_node_exits_if_its_data_directory_is_removed() {
    let mut site = Site::with("", "", "");
    wait_for("it to serve", || finish(&mut site.client(&["health"])).status.success());
    // The node may create a file during the removal.
    wait_for("its directory to be removed", || fs::remove_dir_all(site.path("node-1")).is_ok());
    let (status, said) = (site.nodes[0].ended(), site.node_log(0));
    assert!(status.code() == Some(12) && said.contains("was removed"), "{status}: {said}");
}
