//! Node exits: each has a message and its own exit status.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_testkit::reserve_port;
use tempfile::TempDir;

use crate::harness::cluster::{ping, ping_session};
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
    let endpoint = format!("127.0.0.1:{port}");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = Client::connect([&endpoint]).expect("an endpoint").with_timeout(Duration::from_secs(1));
    let mut number = 0;
    let mut ended = None;
    wait_for("the disk to be full", || {
        number += 1;
        let input = v1::Payload { content_type: "text/plain".to_owned(), data: vec![b'x'; 20_000].into() };
        let start = v1::AppStartRequest { input: Some(input), ..ping_session(&format!("s{number}")) };
        // Ignore the results, because the node may not have started, or may have exited.
        drop(runtime.block_on(client.deploy(ping())));
        drop(runtime.block_on(client.start_app_session(start)));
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
