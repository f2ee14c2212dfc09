//! The cluster of a run: hosts, disks, processes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use rekindle_net::secret::ClusterSecret;

use super::disk::NodeDisk;
use super::net::{self, Host};
use super::process::{Process, child_of};
use super::proxy::Proxy;
use super::upgrade::Build;
use super::{Layout, attached, outage};
use crate::faults::{Disk, Fault};
use crate::load::apps::ledger;
use crate::load::apps::revisions::ORDER_PROTOCOL;
use crate::run::{ClusterAccess, Entrance, Options};

const NODE_PORT: u16 = 7100;
const AGENT_PORT: u16 = 7200;
/// An attached worker listens on no port.
const WORKER_PORT: u16 = 0;
pub(super) const AGENT_METRICS_PORT: u16 = 7290;
/// The path of libfaketime on Debian.
pub const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// A node, an agent or an attached worker, with its host, disk and process.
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
    /// Whether it has a PID namespace of its own, as in a container, so that no agent can prove its death.
    is_contained: bool,
}

/// The cluster.
#[derive(Debug)]
pub struct Cluster {
    /// Initially, node `i + 1` is at index `i`; a replacement takes over its index.
    pub nodes: Vec<Arc<Member>>,
    /// Agents.
    pub agents: Vec<Arc<Member>>,
    /// Attached workers.
    pub workers: Vec<Arc<Member>>,
    /// The file in which those log their steps.
    pub ledger: PathBuf,
    /// The workers of the app with three services, if the run stops one of them.
    pub services: Vec<Arc<Member>>,
    /// The cluster's endpoints and credentials.
    pub contact: ClusterAccess,
    /// The load balancer, if the run has one.
    pub proxy: Option<Proxy>,
}

impl Member {
    /// `number` is the last byte of its address, and `out` the directory of its log.
    fn new(
        name: &str,
        (number, port): (usize, u16),
        disk: NodeDisk,
        arguments: Vec<String>,
        build: &Build,
        out: &Path,
    ) -> Result<Self> {
        Ok(Member {
            host: Host::new(name, u8::try_from(number).context("too many hosts")?)?,
            port,
            disk,
            clock: None,
            process: Mutex::new(Process::new(name, out.join(format!("{name}.log")))),
            arguments,
            identity: Mutex::default(),
            build: Mutex::new(build.clone()),
            is_contained: false,
        })
    }

    /// The id of the process that runs its program.
    pub fn pid(&self) -> Option<u32> {
        let started = self.process().pid()?;
        if self.is_contained { child_of(started) } else { Some(started) }
    }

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
        let mut command = self.host.command(if self.is_contained { Path::new("unshare") } else { &build.program });
        if self.is_contained {
            // No `--mount-proc`: a mount namespace would keep the nodes' disks mounted through a power loss.
            command.args(["--pid", "--fork", "--kill-child", "--"]).arg(&build.program);
        }
        if self.port == WORKER_PORT {
            command.envs(attached::environment());
        }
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
        // Every wait is offloaded, unless `--node-arg` sets a delay.
        let has_delay = layout.node_args.iter().any(|it| it.starts_with("--offload-after"));
        let node_args = (!has_delay).then(|| "--offload-after=0s".to_owned()).into_iter().collect();
        let under_test = || Build { name: "new", program: layout.rekindle.clone(), node_args };
        let build = layout.upgrade.as_ref().map_or_else(under_test, |upgrade| upgrade.from.clone());
        let (secret_file, secret) = secret(&layout.rekindle, mounts)?;
        let mut nodes = Vec::new();
        for id in 1..=layout.nodes {
            let name = format!("n{id}");
            let disk = NodeDisk::new(kind, mounts, &name)?;
            let data = disk.data().to_string_lossy().into_owned();
            let mut arguments =
                ["--data-dir", &data, "--secret-file", &secret_file, "--insecure"].map(str::to_owned).to_vec();
            arguments.extend(layout.node_args.iter().cloned());
            let mut node = Member::new(&name, (id, NODE_PORT), disk, arguments, &build, &options.out)?;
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
            let agent = Member::new(&name, (100 + number, AGENT_PORT), disk, arguments, &build, &options.out)?;
            agents.push(Arc::new(agent));
        }
        let proxy = layout.is_proxied.then(|| Proxy::start(net::HUB, endpoints.clone())).transpose()?;
        let entrance = match &proxy {
            Some(proxy) => Entrance { endpoints: vec![proxy.endpoint()], transport: proxy.transport() },
            None => Entrance::direct(&endpoints),
        };
        let servers: Vec<_> = nodes.iter().chain(&agents).map(|server| server.host.address).collect();
        let new_worker = |name: &str, number: usize, (file, source): (&str, &str)| -> Result<Member> {
            let disk = NodeDisk::new(Disk::Any, mounts, name)?;
            let app = disk.data().join(file).to_string_lossy().into_owned();
            std::fs::create_dir_all(disk.data())?;
            std::fs::write(&app, source)?;
            let arguments =
                ["worker", &app, "--endpoints", &entrance.endpoints.join(","), "--secret-file", &secret_file]
                    .map(str::to_owned);
            let worker = Member::new(name, (number, WORKER_PORT), disk, arguments.into(), &build, &options.out)?;
            if proxy.is_some() {
                worker.host.exclude(&servers)?;
            }
            Ok(worker)
        };
        let mut workers = Vec::new();
        for number in 1..=options.attached {
            let mut worker = new_worker(&format!("w{number}"), 50 + number, attached::APP)?;
            std::fs::write(worker.disk.data().join("order.scr"), ORDER_PROTOCOL)?;
            worker.is_contained = number.is_multiple_of(2);
            workers.push(Arc::new(worker));
        }
        let mut services = Vec::new();
        for (number, role) in (81..).zip(outage::SERVICES).filter(|_| planned.contains(&Fault::ServiceOutage)) {
            let mut service = new_worker(role, number, outage::APP)?;
            service.arguments.push(format!("--role={role}"));
            services.push(Arc::new(service));
        }
        let names = agents.iter().map(|agent| agent.host.name.clone()).collect();
        let contact = ClusterAccess { endpoints, entrance, agents: names, secret };
        let ledger = ledger::attached_path(&options.outside());
        Ok(Cluster { nodes, agents, workers, ledger, services, contact, proxy })
    }

    /// Starts every member that is not running.
    pub fn start(&self) -> Result<()> {
        self.members().try_for_each(|member| member.start())
    }

    /// All members, nodes first.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.nodes.iter().chain(&self.agents).chain(&self.workers).chain(&self.services)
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
