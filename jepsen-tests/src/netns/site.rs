//! The cluster of a run: hosts, disks, processes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use rekindle_net::secret::ClusterSecret;

use super::Layout;
use super::disk::NodeDisk;
use super::net::{self, Host};
use super::process::Process;
use super::upgrade::Build;
use crate::faults::{Disk, Fault};
use crate::run::{ClusterAccess, Options};

const NODE_PORT: u16 = 7100;
const AGENT_PORT: u16 = 7200;
pub(super) const AGENT_METRICS_PORT: u16 = 7290;
/// The path of libfaketime on Debian.
pub const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// A node or an agent, with its host, disk and process.
#[derive(Debug)]
pub struct Member {
    /// The host that it runs on.
    pub host: Host,
    /// The port that it listens on.
    pub port: u16,
    /// Its disk.
    pub disk: NodeDisk,
    /// The file with its wall clock's offset, if this run changes clocks.
    pub clock: Option<PathBuf>,
    process: Mutex<Process>,
    arguments: Vec<String>,
    /// The arguments that give a node its identity.
    identity: Mutex<Vec<String>>,
    build: Mutex<Build>,
}

/// The cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Initially, node `i + 1` is at index `i`; a replacement takes over its index.
    pub nodes: Vec<Arc<Member>>,
    /// Agents.
    pub agents: Vec<Arc<Member>>,
    /// The cluster's endpoints and credentials.
    pub contact: ClusterAccess,
}

impl Member {
    /// Its process.
    pub fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `host:port`.
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.host.address, self.port)
    }

    /// Its command line.
    fn command(&self) -> Command {
        let build = self.build.lock().unwrap_or_else(PoisonError::into_inner);
        let mut command = self.host.command(&build.program);
        if self.port == NODE_PORT {
            command.args(["node", "start"]).args(&build.node_args);
            command.args(&*self.identity.lock().unwrap_or_else(PoisonError::into_inner));
        }
        command.args(&self.arguments).env("REKINDLE_JEPSEN_HOST", &self.host.name).env("NO_COLOR", "1");
        self.with_clock(command)
    }

    /// Sets the build for its next start.
    pub fn run_with(&self, build: &Build) {
        build.clone_into(&mut self.build.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Makes the node join the cluster at these endpoints at its next start.
    pub fn joins(&self, endpoints: &[String]) {
        let identity = vec![format!("--listen={}", self.endpoint()), format!("--join={}", endpoints.join(","))];
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = identity;
    }

    /// A command that sees this host's wall clock.
    pub fn with_clock(&self, mut command: Command) -> Command {
        if let Some(clock) = &self.clock {
            command
                .env("LD_PRELOAD", FAKETIME)
                .env("FAKETIME_TIMESTAMP_FILE", clock)
                .env("FAKETIME_CACHE_DURATION", "1")
                .env("DONT_FAKE_MONOTONIC", "1");
        }
        command
    }

    /// Starts the process, unless it is already running.
    pub fn start(&self) -> Result<()> {
        let mut process = self.process();
        if process.is_running()? {
            return Ok(());
        }
        process.start(&mut self.command())
    }

    /// Kills and immediately restarts it. Returns whether it was running.
    pub fn restart(&self) -> Result<bool> {
        let mut process = self.process();
        let ran = process.kill()?;
        process.start(&mut self.command())?;
        Ok(ran)
    }
}

/// Creates the cluster secret, which is required to listen beyond loopback. Returns its path too.
fn secret(rekindle: &Path, folder: &Path) -> Result<(String, ClusterSecret)> {
    let file = folder.join("secret");
    let made = Command::new(rekindle)
        .args(["cluster", "secret"])
        .arg(&file)
        .output()
        .context("cannot create a cluster secret")?;
    if !made.status.success() {
        bail!("cannot create a cluster secret: {}", String::from_utf8_lossy(&made.stderr).trim());
    }
    Ok((file.to_string_lossy().into_owned(), ClusterSecret::read(&file)?))
}

impl Cluster {
    /// Makes hosts and disks; nothing runs yet.
    pub fn new(options: &Options, layout: &Layout, mounts: &Path) -> Result<Self> {
        net::bridge()?;
        let planned: Vec<Fault> = options.plan.iter().map(|planned| planned.fault).collect();
        let kind = planned.iter().map(|fault| fault.disk()).max().unwrap_or(Disk::Any);
        let agent_kind = planned.iter().map(|fault| fault.agent_disk()).max().unwrap_or(Disk::Any);
        let clocks = planned.contains(&Fault::ClockJump);
        let endpoint = |number: usize| format!("10.77.0.{number}:{NODE_PORT}");
        let peers: Vec<_> = (1..=layout.nodes).map(|id| format!("{id}={}", endpoint(id))).collect();
        let endpoints: Vec<_> = (1..=layout.nodes).map(endpoint).collect();
        let under_test = || Build { name: "new", program: layout.rekindle.clone(), node_args: Vec::new() };
        let build = layout.upgrade.as_ref().map_or_else(under_test, |upgrade| upgrade.from.clone());
        let member = |name: String, number: usize, port: u16, disk: NodeDisk, arguments: Vec<String>| {
            let host = Host::new(&name, u8::try_from(number).context("too many hosts")?)?;
            let process = Mutex::new(Process::new(&name, options.out.join(format!("{name}.log"))));
            let build = Mutex::new(build.clone());
            Ok::<_, anyhow::Error>(Member {
                host,
                port,
                disk,
                clock: None,
                process,
                arguments,
                identity: Mutex::default(),
                build,
            })
        };
        let (secret_file, secret) = secret(&layout.rekindle, mounts)?;
        let mut nodes = Vec::new();
        for id in 1..=layout.nodes {
            let name = format!("n{id}");
            let disk = NodeDisk::new(kind, mounts, &name)?;
            let data = disk.data().to_string_lossy().into_owned();
            let mut arguments =
                ["--data-dir", &data, "--secret-file", &secret_file, "--insecure"].map(str::to_owned).to_vec();
            arguments.extend(layout.node_args.iter().cloned());
            let mut node = member(name, id, NODE_PORT, disk, arguments)?;
            node.identity = Mutex::new(vec![format!("--id={id}"), format!("--peers={}", peers.join(","))]);
            if clocks {
                let clock = mounts.join(format!("n{id}.clock"));
                std::fs::write(&clock, "+0")?;
                node.clock = Some(clock);
            }
            nodes.push(Arc::new(node));
        }
        let mut agents = Vec::new();
        for number in 1..=layout.agents {
            let name = format!("a{number}");
            let disk = NodeDisk::new(agent_kind, mounts, &name)?;
            let data = disk.data().to_string_lossy().into_owned();
            let listen = format!("10.77.0.{}:{AGENT_PORT}", 100 + number);
            let (endpoints, metrics) = (endpoints.join(","), format!("10.77.0.{}:{AGENT_METRICS_PORT}", 100 + number));
            let arguments = [
                "agent",
                "start",
                "--name",
                &name,
                "--listen",
                &listen,
                "--data-dir",
                &data,
                "--endpoints",
                &endpoints,
                "--metrics",
                &metrics,
                "--secret-file",
                &secret_file,
                "--insecure",
            ]
            .map(str::to_owned)
            .to_vec();
            agents.push(Arc::new(member(name, 100 + number, AGENT_PORT, disk, arguments)?));
        }
        let contact =
            ClusterAccess { endpoints, agents: agents.iter().map(|agent| agent.host.name.clone()).collect(), secret };
        Ok(Cluster { nodes, agents, contact })
    }

    /// Starts every member that is not running.
    pub fn start(&self) -> Result<()> {
        self.members().try_for_each(|member| member.start())
    }

    /// All members, nodes first.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.nodes.iter().chain(&self.agents)
    }

    /// The hosts of all members, nodes first.
    pub fn hosts(&self) -> Vec<Host> {
        self.members().map(|member| member.host.clone()).collect()
    }

    /// Heals all partitions.
    pub fn heal(&self) -> Result<()> {
        self.members().try_for_each(|member| member.host.heal())
    }
}
