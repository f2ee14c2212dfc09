//! Adding and removing nodes with the CLI.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rekindle_rpc::Client;
use rekindle_testkit::reserve_port;
use serde_json::Value;

use crate::harness::support::{REKINDLE, Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};

/// Runs `rekindle cluster …` against one node.
fn cluster(endpoint: &str, arguments: &[&str]) -> Output {
    finish(rekindle(["cluster"]).args(arguments).args(["--endpoints", endpoint, "--timeout", "30s"]))
}

/// The nodes that vote.
fn voters(endpoint: &str) -> Vec<u64> {
    let output = cluster(endpoint, &["members", "-o", "json"]);
    if !output.status.success() {
        return Vec::new();
    }
    let members = last_json(&output)["members"].as_array().cloned().unwrap_or_default();
    let votes = |member: &&Value| member["votes"] == true;
    members.iter().filter(votes).filter_map(|member| member["id"].as_u64()).collect()
}

fn start(folder: &Path, name: &str, arguments: &[&str]) -> Running {
    let log = File::options().create(true).append(true).open(folder.join(format!("{name}.log"))).expect("a log");
    let mut command = rekindle(["node", "start", "--vote-after", "200ms", "--data-dir"]);
    command.arg(folder.join(name)).args(arguments).stdout(Stdio::null()).stderr(log);
    Running::start(&mut command)
}

/// Runs the `node start` command in a text as a user would: in a shell.
fn start_as_printed(folder: &Path, text: &[u8]) -> Running {
    let text = String::from_utf8_lossy(text);
    let line = text.lines().find_map(|line| line.trim().strip_prefix("rekindle node start")).expect("a command");
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("exec \"$0\" node start {line}"), REKINDLE]).current_dir(folder);
    Running::start(shell.stdin(Stdio::null()).stdout(Stdio::null()))
}

#[test]
fn printed_commands_work_in_a_cluster_with_tls_and_host_names() {
    let folder = tempfile::tempdir().expect("a directory");
    let endpoints = [reserve_port(), reserve_port(), reserve_port()].map(|port| format!("localhost:{port}"));
    let [first, second, restored] = &endpoints;
    let ask = |endpoint: &str, words: &str| {
        let mut command = rekindle(words.split(' '));
        command.args([
            "--endpoints",
            endpoint,
            "--timeout",
            "30s",
            "--secret-file",
            "tls/secret",
            "--tls-dir",
            "tls/client",
        ]);
        finish(command.current_dir(folder.path()))
    };
    assert!(ask(first, "tls create tls").status.success());
    let founder = format!(
        "rekindle node start --id 1 --peers 1={first} --data-dir one --vote-after 1h --secret-file tls/secret --tls-dir tls/node"
    );
    let _first = start_as_printed(folder.path(), founder.as_bytes());
    for change in [format!("cluster add {second} --no-wait"), "cluster replace 2 --no-wait".to_owned()] {
        let _second = start_as_printed(folder.path(), &ask(first, &change).stderr);
        wait_for("the new node to serve", || ask(second, "health").status.success());
    }
    assert!(ask(first, "cluster snapshot save backup").status.success());
    let restore = ask(first, &format!("cluster snapshot restore backup --data-dir new --at {restored}"));
    let _restored = start_as_printed(folder.path(), &restore.stdout);
    wait_for("the restored node to serve", || ask(restored, "health").status.success());
}

#[test]
fn agents_and_clients_outlive_all_nodes_that_they_were_started_with() {
    let folder = tempfile::tempdir().expect("a directory");
    let endpoints = [reserve_port(), reserve_port()].map(|port| format!("127.0.0.1:{port}"));
    let [first, second] = &endpoints;
    let agent = |name: &str| {
        let mut command = rekindle(["agent", "start", "--name", name, "--listen", "127.0.0.1:0", "--endpoints", first]);
        Running::start(command.arg("--data-dir").arg(folder.path().join(name)).stderr(Stdio::null()))
    };
    let is_live = |name| finish(&mut rekindle(["health", "--agent", name, "--endpoints", second])).status.success();
    let mut old = start(folder.path(), "old", &["--id", "1", "--peers", &format!("1={first}")]);
    let mut east = agent("east");
    let _new = start(folder.path(), "new", &["--join", first, "--listen", second]);
    wait_for("the second node to vote", || voters(first) == [1, 2]);
    let saved = || fs::read_to_string(folder.path().join("east/members")).unwrap_or_default();
    wait_for("the agent to save the members", || saved().contains(second.as_str()));
    east.kill();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = Client::connect([first]).expect("an endpoint").with_timeout(TEST_TIMEOUT);
    runtime.block_on(client.list_apps()).expect("the first node answers");

    assert!(cluster(second, &["remove", "1"]).status.success());
    old.ended();
    runtime.block_on(client.list_apps()).expect("the client finds the second node");
    wait_for("the old lease to end", || voters(second) == [2] && !is_live("east"));
    let _east = agent("east");
    wait_for("the restarted agent to find the second node", || is_live("east"));
}

#[test]
fn a_node_joins_leads_and_outlives_the_first_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let endpoints = [reserve_port(), reserve_port()].map(|port| format!("127.0.0.1:{port}"));
    let [first, second] = &endpoints;
    let log = |name: &str| fs::read_to_string(folder.path().join(format!("{name}.log"))).expect("a log");
    let mut old = start(folder.path(), "old", &["--id", "1", "--peers", &format!("1={first}")]);
    wait_for("the first node to lead", || voters(first) == [1]);

    let place = cluster(first, &["add", second, "--no-wait", "-o", "json"]);
    assert_eq!(last_json(&place)["node"], 2);
    let said = String::from_utf8_lossy(&place.stderr).into_owned();
    assert!(said.contains(&format!("--join {first} --listen {second}")), "{said}");
    let join = ["--join", first.as_str(), "--listen", second.as_str()];
    let mut new = start(folder.path(), "new", &join);
    wait_for("the second node to vote", || voters(first) == [1, 2]);
    wait_for("it to say so", || log("new").contains("node 2 is a voter"));

    let unknown = cluster(first, &["remove", "7"]);
    let said = String::from_utf8_lossy(&unknown.stderr).into_owned();
    assert_eq!(unknown.status.code(), Some(1), "{said}");
    assert!(said.contains("node 7 is not known: the cluster has the nodes 1, 2"), "{said}");

    assert_eq!(last_json(&cluster(first, &["transfer-leader", "2", "-o", "json"]))["leader_id"], 2);
    assert!(cluster(second, &["remove", "1"]).status.success());
    assert_eq!(old.ended().code(), Some(15), "{}", log("old"));
    assert!(log("old").contains("node 1 was removed from the cluster"), "{}", log("old"));
    assert_eq!(voters(second), [2]);

    // Restart it with the same command, although the node that it joined through is gone.
    new.kill();
    let _new = start(folder.path(), "new", &join);
    wait_for("the second node to lead again", || voters(second) == [2]);
}
