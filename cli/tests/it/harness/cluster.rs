//! The cluster harness: node and agent processes on reserved ports, each with a data directory and a log file of its name.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_testkit::reserve_address;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::relays::Network;
use crate::harness::support::{Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};

pub(crate) const NODES: usize = 3;
pub(crate) const AGENTS: [&str; 2] = ["east", "west"];
const LOG_END_BYTES: usize = 2_000;

/// The node at index 0 has the ID 1 and the name `node-1`.
pub(crate) struct Cluster {
    pub(crate) agents: Vec<Running>,
    pub(crate) nodes: Vec<Running>,
    pub(crate) endpoints: Vec<String>,
    /// The relays in front of the nodes, if the cluster can be partitioned.
    pub(crate) network: Option<Network>,
    listening: Vec<SocketAddr>,
    node_flags: Vec<String>,
    environment: Vec<(&'static str, OsString)>,
    // Dropped last, when no process writes to it.
    pub(crate) folder: TempDir,
}

impl Cluster {
    /// A cluster whose nodes have not started.
    pub(crate) fn new(nodes: usize) -> Self {
        let listening: Vec<_> = (0..nodes).map(|_| reserve_address()).collect();
        Cluster {
            agents: Vec::new(),
            nodes: Vec::new(),
            endpoints: listening.iter().map(ToString::to_string).collect(),
            network: None,
            listening,
            node_flags: Vec::new(),
            environment: Vec::new(),
            folder: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    pub(crate) fn with_relays(mut self) -> Self {
        let network = self.network.insert(Network::default());
        self.endpoints = self.listening.iter().map(|node| network.relay(*node).to_string()).collect();
        self
    }

    /// Sets an environment variable for the nodes and agents that start from now on.
    pub(crate) fn set_variable(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.environment.push((name, value.into()));
    }

    /// Starts all nodes with these extra flags.
    pub(crate) fn start(mut self, flags: &[&str]) -> Self {
        self.node_flags = flags.iter().map(ToString::to_string).collect();
        self.nodes = (1..=self.listening.len()).map(|id| self.node(id)).collect();
        self
    }

    /// Starts the two [`AGENTS`].
    pub(crate) fn with_agents(mut self) -> Self {
        self.agents = AGENTS.map(|name| self.agent(name)).into();
        self
    }

    /// Starts the node with this ID.
    pub(crate) fn node(&self, id: usize) -> Running {
        let peers: Vec<_> = (1..).zip(&self.endpoints).map(|(id, endpoint)| format!("{id}={endpoint}")).collect();
        let mut command = rekindle(["node", "start", "--id", &id.to_string(), "--peers", &peers.join(",")]);
        if self.network.is_some() {
            command.args(["--listen", &self.listening[id - 1].to_string()]);
        }
        self.spawn(&format!("node-{id}"), command.args(&self.node_flags))
    }

    /// Kills the node at this index if it runs, and starts it again.
    pub(crate) fn restart_node(&mut self, node: usize) {
        self.nodes[node].kill();
        self.nodes[node] = self.node(node + 1);
    }

    pub(crate) fn agent(&self, name: &str) -> Running {
        self.agent_with(name, &[])
    }

    /// Starts an agent with extra flags.
    pub(crate) fn agent_with(&self, name: &str, flags: &[&str]) -> Running {
        let listen = reserve_address();
        let mut command = self.client(&["agent", "start", "--name", name, "--listen", &listen.to_string()]);
        self.spawn(name, command.args(flags))
    }

    /// Runs a `node start` or `agent start` command with the data directory and the log of this name.
    pub(crate) fn spawn(&self, name: &str, command: &mut Command) -> Running {
        let log = File::options().create(true).append(true).open(self.path(&format!("{name}.log"))).expect("a log");
        command.arg("--data-dir").arg(self.path(name)).envs(self.environment.iter().cloned());
        Running::start(command.stdout(Stdio::null()).stderr(log))
    }

    /// A path in the cluster's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("writable");
    }

    pub(crate) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.log"))).expect("a log")
    }

    /// The log of the node at this index.
    pub(crate) fn node_log(&self, node: usize) -> String {
        self.log(&format!("node-{}", node + 1))
    }

    /// A CLI command for this cluster.
    pub(crate) fn client(&self, arguments: &[&str]) -> Command {
        let mut command = rekindle(arguments);
        command.env("REKINDLE_ENDPOINTS", self.endpoints.join(","));
        command
    }

    pub(crate) fn rpc(&self) -> Client {
        Client::connect(self.endpoints.clone()).expect("good endpoints").with_timeout(TEST_TIMEOUT)
    }

    /// A client that knows only the node at this index.
    pub(crate) fn rpc_to(&self, node: usize) -> Client {
        Client::connect([self.endpoints[node].clone()]).expect("a good endpoint").with_timeout(TEST_TIMEOUT)
    }

    /// Fails the test if a node has exited, instead of waiting for a timeout.
    pub(crate) fn all_run(&mut self) {
        for (id, node) in (1..).zip(&mut self.nodes) {
            assert_eq!(node.0.try_wait().expect("a child"), None, "node {id} has exited");
        }
    }

    /// The leader's status, if there is a leader.
    pub(crate) fn status(&self) -> Option<Value> {
        let output = finish(&mut self.client(&["cluster", "status", "-o", "json", "--timeout", "5s"]));
        output.status.success().then(|| last_json(&output))
    }

    /// Waits for a leader and returns its ID.
    pub(crate) fn leader(&self) -> usize {
        let mut leader = 0;
        wait_for("a leader", || {
            leader = self.status().and_then(|status| status["leader_id"].as_u64()).unwrap_or(0);
            leader > 0
        });
        usize::try_from(leader).expect("small")
    }

    /// Waits until every node has the whole log and every agent has a lease, so that the next fault hits a healthy
    /// cluster.
    pub(crate) fn settle(&self) {
        let mut seen = Value::Null;
        wait_for("the cluster to be whole", || {
            let Some(status) = self.status() else { return false };
            if status != seen {
                println!("{status}");
                seen = status.clone();
            }
            let last = status["last_log_index"].as_u64().unwrap_or(u64::MAX);
            let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
            let agents = status["agents"].as_array().map_or(&[][..], Vec::as_slice);
            let live = agents.iter().filter(|agent| agent["live"] == true).count();
            live == self.agents.len()
                && nodes.iter().filter(|node| node["matched_index"].as_u64() >= Some(last)).count() == self.nodes.len()
        });
    }
}

/// A failed test shows the end of each log, because the directory is deleted with it.
impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the test harness shows it with the failure")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let files = fs::read_dir(self.folder.path()).into_iter().flatten().flatten().map(|entry| entry.path());
        for log in files.filter(|path| path.extension().is_some_and(|extension| extension == "log")) {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let end = &text[text.ceil_char_boundary(text.len().saturating_sub(LOG_END_BYTES))..];
            eprintln!("--- {}\n{end}", log.display());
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

/// An app of two roles, whose workers do not exist.
pub(crate) fn ping() -> v1::DeployRequest {
    let protocol = "module Ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n}\n";
    v1::DeployRequest {
        manifest: r#"{"name": "ping", "protocol": "Ping.scr", "command": ["worker"]}"#.to_owned(),
        sources: [("Ping.scr".to_owned(), protocol.to_owned())].into(),
        directory: "/app".to_owned(),
        ..Default::default()
    }
}

/// The request that starts a session of [`ping`].
pub(crate) fn ping_session(id: &str) -> v1::AppStartRequest {
    v1::AppStartRequest { app: "ping".to_owned(), id: id.to_owned(), ..Default::default() }
}
