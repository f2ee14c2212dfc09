//! The HTTP monitoring endpoints.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use rekindle_testkit::reserve_port;

use crate::harness::support::{Running, rekindle, wait_for};

/// The status and body, or `None` if nothing is listening.
fn get(port: u16, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

fn value(metrics: &str, name: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn a_node_and_an_agent_report_their_health() {
    let folder = tempfile::tempdir().expect("a folder");
    let [port, of_node, of_agent, listen] = [(); 4].map(|()| reserve_port());
    let endpoint = format!("127.0.0.1:{port}");
    let quiet =
        |command: &mut std::process::Command| Running::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let peers = format!("1={endpoint}");
    let mut node = rekindle(["node", "start", "--id", "1", "--peers", &peers, "--metrics"]);
    let node = quiet(node.arg(format!("127.0.0.1:{of_node}")).arg("--data-dir").arg(folder.path().join("node")));
    wait_for("the node to be ready", || get(of_node, "/readyz").is_some_and(|(status, _)| status == 200));
    assert_eq!(get(of_node, "/livez").expect("it runs").0, 200);

    let mut agent = rekindle(["agent", "start", "--name", "west", "--endpoints", &endpoint, "--metrics"]);
    let agent = agent.arg(format!("127.0.0.1:{of_agent}")).args(["--listen", &format!("127.0.0.1:{listen}")]);
    let _agent = quiet(agent);
    wait_for("the supervisor to be ready", || get(of_agent, "/readyz").is_some_and(|(status, _)| status == 200));
    let (_, metrics) = get(of_agent, "/metrics").expect("metrics");
    assert_eq!(value(&metrics, "rekindle_agent_holds_lease"), Some(1.0), "{metrics}");

    let (status, metrics) = get(of_node, "/metrics").expect("metrics");
    assert_eq!(status, 200);
    assert_eq!(value(&metrics, "rekindle_leading"), Some(1.0), "{metrics}");
    assert_eq!(value(&metrics, "rekindle_voters"), Some(1.0));
    assert!(value(&metrics, "rekindle_commit_seconds_count").is_some_and(|count| count > 0.0), "{metrics}");
    assert!(value(&metrics, "rekindle_fsync_seconds_count").is_some_and(|count| count > 0.0));
    assert!(value(&metrics, "rekindle_lease_age_seconds{agent=\"west\"}").is_some(), "{metrics}");
    assert_eq!(value(&metrics, "rekindle_log_lines_dropped_total"), Some(0.0));
    assert!(value(&metrics, "rekindle_queue_length{queue=\"disk\"}").is_some(), "{metrics}");
    assert!(metrics.ends_with("# EOF\n"), "{metrics}");
    drop(node);
    wait_for("the supervisor to miss its leader", || get(of_agent, "/readyz").is_some_and(|(status, _)| status == 503));
}
