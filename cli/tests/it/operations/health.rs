//! `rekindle health`: an exit status that a health check can rely on.

use std::process::Stdio;

use rekindle_testkit::reserve_port;
use serde_json::json;

use crate::harness::support::{Running, finish, last_json, rekindle, wait_for};

#[test]
fn health_reports_which_nodes_are_serving() {
    let folder = tempfile::tempdir().expect("a folder");
    let endpoint = format!("127.0.0.1:{}", reserve_port());
    let dead = format!("127.0.0.1:{}", reserve_port());
    let health = |endpoints: &str, more: &[&str]| {
        finish(rekindle(["health", "-o", "json", "--timeout", "2s", "--endpoints", endpoints]).args(more))
    };
    assert_eq!(health(&endpoint, &[]).status.code(), Some(4), "nobody is there yet");

    let mut node = rekindle(["node", "start", "--id", "1", "--peers", &format!("1={endpoint}"), "--data-dir"]);
    let mut node = Running::start(node.arg(folder.path().join("node")).stderr(Stdio::null()));
    let mut shown = json!(null);
    wait_for("the node to serve", || {
        let output = health(&endpoint, &[]);
        shown = last_json(&output);
        output.status.success()
    });
    assert_eq!(shown["checks"], json!([{"of": endpoint, "healthy": true, "says": "node 1 is ready, node 1 leads"}]));

    let half = health(&format!("{endpoint},{dead}"), &[]);
    assert_eq!(half.status.code(), Some(4), "one of two does not serve");
    assert_eq!(last_json(&half)["healthy"], json!(false));

    wait_for("the agent to be reported absent", || {
        let absent = health(&endpoint, &["--agent", "east"]);
        assert_eq!(absent.status.code(), Some(4));
        last_json(&absent)["checks"][0]["says"] == "holds no lease: the cluster assigns it no roles"
    });
    node.kill();
    assert_eq!(health(&endpoint, &["--agent", "east"]).status.code(), Some(4), "no leader is there");
}

/// This holds whether the survivor was the leader or a follower.
#[test]
fn a_node_without_a_quorum_is_not_healthy() {
    for leader_survives in [true, false] {
        let folder = tempfile::tempdir().expect("a directory");
        let endpoints = [(); 3].map(|()| format!("127.0.0.1:{}", reserve_port()));
        let peers = format!("1={},2={},3={}", endpoints[0], endpoints[1], endpoints[2]);
        let start = |index: usize| {
            let id = (index + 1).to_string();
            let mut node = rekindle(["node", "start", "--id", &id, "--peers", &peers, "--data-dir"]);
            Running::start(node.arg(folder.path().join(id)).stderr(Stdio::null()))
        };
        let mut nodes = [0, 1, 2].map(start);
        let health = |endpoint: &str| finish(&mut rekindle(["health", "-o", "json", "--endpoints", endpoint]));
        let mut survivor = None;
        wait_for("all nodes to serve", || {
            let shown = last_json(&health(&endpoints.join(",")));
            survivor = (0..3).find(|index| {
                let leads = json!(format!("node {0} is ready, node {0} leads", index + 1));
                shown["checks"].as_array().expect("checks").iter().any(|check| check["says"] == leads)
                    == leader_survives
            });
            shown["healthy"] == true && survivor.is_some()
        });
        let survivor = survivor.expect("a node");
        (1..3).for_each(|offset| nodes[(survivor + offset) % 3].kill());
        wait_for("the loss of the quorum to be reported", || {
            let says = last_json(&health(&endpoints[survivor]))["checks"][0]["says"].to_string();
            says.contains("no quorum") || says.contains("no leader")
        });
        let _back = start((survivor + 1) % 3);
        wait_for("the node to serve again", || health(&endpoints[survivor]).status.success());
    }
}
