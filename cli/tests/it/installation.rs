//! A cluster of three nodes and two agents for fault injection.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::relays::{Network, RelayTarget};
use crate::support::{Running, finish, free_port, last_json, processes_with, rekindle, wait_for};

const AGENTS: [&str; 2] = ["east", "west"];

/// The installation from the README, on its own ports.
pub(crate) struct Cluster {
    folder: TempDir,
    endpoints: Vec<String>,
    /// The addresses that the nodes listen on, behind the relays of `network`.
    listening: Vec<SocketAddr>,
    pub(crate) network: Network,
    environment: Vec<(String, String)>,
    pub(crate) nodes: Vec<Running>,
    pub(crate) agents: Vec<Running>,
}

impl Cluster {
    /// `environment` returns the agents' environment, given the installation's directory.
    pub(crate) fn start(environment: impl FnOnce(&Path) -> Vec<(String, String)>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let (network, listening) = (Network::default(), vec![free_address(), free_address(), free_address()]);
        let endpoints = listening.iter().map(|node| network.relay(RelayTarget::Node, *node).to_string()).collect();
        let environment = environment(folder.path());
        let (nodes, agents) = (Vec::new(), Vec::new());
        let mut cluster = Cluster { folder, endpoints, listening, network, environment, nodes, agents };
        cluster.nodes = (1..=3).map(|id| cluster.node(id)).collect();
        cluster.agents = (0..AGENTS.len()).map(|number| cluster.agent(number)).collect();
        cluster
    }

    /// A path in the installation's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn log(&self, name: &str) -> Stdio {
        let file = fs::File::options().create(true).append(true).open(self.path(name)).expect("writable");
        Stdio::from(file)
    }

    /// Starts the node with this ID (from 1).
    pub(crate) fn node(&self, id: usize) -> Running {
        let peers: Vec<_> = (1..).zip(&self.endpoints).map(|(id, endpoint)| format!("{id}={endpoint}")).collect();
        let mut command = rekindle(["node", "start", "--id", &id.to_string(), "--peers", &peers.join(",")]);
        command.args(["--listen", &self.listening[id - 1].to_string()]);
        command.arg("--data-dir").arg(self.path(&format!("node-{id}")));
        Running::start(command.stderr(self.log(&format!("node-{id}.log"))))
    }

    /// Starts one of the two agents.
    pub(crate) fn agent(&self, number: usize) -> Running {
        let (name, listen) = (AGENTS[number], free_address());
        let advertised = self.network.relay(RelayTarget::Agent, listen).to_string();
        let mut command = self.client(["agent", "start", "--name", name, "--listen", &listen.to_string()]);
        command
            .args(["--advertise", &advertised, "--data-dir"])
            .arg(self.path(name))
            .envs(self.environment.iter().cloned());
        Running::start(command.stderr(self.log(&format!("{name}.log"))))
    }

    /// Wipes an agent's data directory.
    pub(crate) fn empty_agent(&self, number: usize) {
        fs::remove_dir_all(self.path(AGENTS[number])).expect("nobody else removes it");
    }

    /// The nodes' endpoints.
    pub(crate) fn endpoints(&self) -> String {
        self.endpoints.join(",")
    }

    /// A command for the cluster.
    pub(crate) fn client<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let mut command = rekindle(arguments);
        command.env("REKINDLE_ENDPOINTS", self.endpoints());
        command
    }

    /// The leader's status, if there is a leader.
    pub(crate) fn status(&self) -> Option<Value> {
        let output = finish(&mut self.client(["cluster", "status", "-o", "json", "--timeout", "5s"]));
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
            live == 2 && nodes.iter().filter(|node| node["matched_index"].as_u64() >= Some(last)).count() == 3
        });
    }
}

fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// The pid of a role's worker, or `None` if it is restarting or has finished.
pub(crate) fn worker(session: &str, role: &str) -> Option<Pid> {
    let role = format!("REKINDLE_ROLE={role}");
    processes_with("REKINDLE_SESSION", session).into_iter().find(|pid| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == role.as_bytes())
    })
}
