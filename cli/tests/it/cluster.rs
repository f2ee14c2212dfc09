//! A cluster of three node processes, each with a log file.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use rekindle_proto::v1;
use rekindle_rpc::Client;
use tempfile::TempDir;

use crate::support::{Running, TEST_TIMEOUT, free_port, rekindle};

pub(crate) const NODES: usize = 3;

/// Nodes 0 to 2 in a test have the IDs 1 to 3.
pub(crate) struct Site {
    pub(crate) folder: TempDir,
    ports: [u16; NODES],
    /// Extra flags for every node.
    flags: &'static [&'static str],
    pub(crate) nodes: [Option<Running>; NODES],
}

impl Site {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    pub(crate) fn start_with(flags: &'static [&'static str]) -> Self {
        let ports = [(); NODES].map(|()| free_port());
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut site = Site { folder, ports, flags, nodes: [const { None }; NODES] };
        for node in 0..NODES {
            site.run(node);
        }
        site
    }

    /// Starts a node, for the first time or again.
    pub(crate) fn run(&mut self, node: usize) {
        let endpoints = self.endpoints();
        let peers: Vec<String> = (1..).zip(&endpoints).map(|(id, endpoint)| format!("{id}={endpoint}")).collect();
        let log = self.folder.path().join(format!("node-{node}.log"));
        let log = File::options().create(true).append(true).open(log).expect("a log");
        let mut command = rekindle(["node", "start", "--id", &(node + 1).to_string(), "--peers", &peers.join(",")]);
        command.arg("--data-dir").arg(self.folder.path().join(format!("node-{node}")));
        command.args(self.flags).stdout(Stdio::null()).stderr(log);
        self.nodes[node] = Some(Running::start(&mut command));
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(self.endpoints()).expect("good endpoints").with_timeout(TEST_TIMEOUT)
    }

    /// A client that knows one node only.
    pub(crate) fn client_of(&self, node: usize) -> Client {
        Client::connect([self.endpoints()[node].clone()]).expect("a good endpoint").with_timeout(TEST_TIMEOUT)
    }

    pub(crate) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.folder.path().join(format!("node-{node}.log"))).expect("a log")
    }

    pub(crate) fn logs(&self) -> String {
        (0..NODES).map(|node| format!("--- node {node}\n{}", self.log(node))).collect()
    }

    /// Fails the test with a node's log if that node has exited, instead of waiting for a timeout.
    pub(crate) fn all_run(&mut self) {
        for node in 0..NODES {
            let ended = self.nodes[node].as_mut().and_then(|running| running.0.try_wait().expect("a child"));
            assert!(ended.is_none(), "node {node} has ended ({}):\n{}", ended.unwrap_or_default(), self.log(node));
        }
    }
}

/// Polls an async condition until it holds.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    while !condition().await {
        assert!(tokio::time::Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) fn ping() -> v1::RegisterProtocolRequest {
    let text = "module Ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n}\n".to_owned();
    let sources = vec![v1::Source { path: "Ping.scr".to_owned(), text }];
    v1::RegisterProtocolRequest { sources, main: "Ping.scr".to_owned(), ..Default::default() }
}
