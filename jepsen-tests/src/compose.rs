//! Runs the cluster of `docker/compose.yaml` under the same workload and checkers as the cluster in network namespaces.
//!
//! Invariant: a run removes its containers, volumes and network when it ends. If the harness is killed, the next run removes them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rekindle_net::secret::ClusterSecret;
use serde_json::{Map, json};
use tokio::time::sleep;

use crate::checkers::stalls::End;
use crate::faults::Fault;
use crate::history::nanos;
use crate::netns::cuts::{self, Hosts};
use crate::netns::enter::is_there;
use crate::netns::net::{self, Host, LOSS_PERCENT};
use crate::netns::process::{describe_exit, done, output};
use crate::run::{self, ClusterAccess, Entrance, FaultOutcome, Options, Testbed};
use crate::schedule::{PlannedFault, SeededRng};
use crate::verdict::Verdict;

/// The faults that need only a container engine.
pub const FAULTS: [Fault; 13] = [
    Fault::Halves,
    Fault::OneWay,
    Fault::IsolatedLeader,
    Fault::AgentCut,
    Fault::AgentsApart,
    Fault::Loss,
    Fault::Pause,
    Fault::PauseAgent,
    Fault::KillLeader,
    Fault::KillAll,
    Fault::KillRandom,
    Fault::KillAgent,
    Fault::KillWorker,
];
const PROJECT: &str = "rekindle-jepsen";
/// The Compose services: the nodes, then the agents.
const SERVICES: [&str; 5] = ["node1", "node2", "node3", "east", "west"];
const NODES: usize = 3;
const KILL_A_WORKER: &str = "until kill -9 $(pidof -s rekindle-jepsen); do sleep 0.1; done";

/// The reason why this machine cannot perform a run, if any.
pub fn obstacle() -> Option<&'static str> {
    if docker(&["info"]).is_err() {
        return Some("compose needs a container engine, but `docker info` failed: start Docker");
    }
    let has_image = docker(&["image", "inspect", "rekindle:local"]).is_ok();
    (!has_image).then_some("the image `rekindle:local` is missing: build it with `docker/images.sh target/debug`")
}

/// Performs one run on the cluster of this compose file, unless interrupted.
pub async fn run(options: &Options, file: &Path) -> Result<Verdict> {
    options.prepare()?;
    let project = Project::new(file, options)?;
    let whole = async { run::on(Arc::new(project.up()?), options, &options.out).await };
    run::unless_interrupted(whole, std::future::pending()).await
}

fn docker(arguments: &[&str]) -> Result<String> {
    Ok(output(Command::new("docker").args(arguments))?.trim().to_owned())
}

/// A Compose project: the given file, plus an override file that the run generates.
struct Project {
    files: [PathBuf; 2],
    log: PathBuf,
}

impl Project {
    /// Writes the override file. It lets the containers change their own packet filter, and mounts this executable (the
    /// worker) and the directory of the workers' logs.
    fn new(file: &Path, options: &Options) -> Result<Self> {
        let volumes = [std::env::current_exe()?, options.outside()];
        let volumes = volumes.map(|path| json!({ "type": "bind", "source": path, "target": path }));
        let service = |name: &str| json!({ "cap_add": ["NET_ADMIN"], "volumes": volumes, "environment": { "REKINDLE_JEPSEN_HOST": name } });
        let services: Map<_, _> = SERVICES.into_iter().map(|name| (name.to_owned(), service(name))).collect();
        let added = options.out.join("compose.json");
        std::fs::write(&added, json!({ "services": services }).to_string())?;
        Ok(Project { files: [file.to_owned(), added], log: options.out.join("containers.log") })
    }

    fn compose(&self, arguments: &[&str]) -> Result<String> {
        let program: &[&str] = if is_there("docker-compose") { &["docker-compose"] } else { &["docker", "compose"] };
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).args(["-p", PROJECT]);
        for file in &self.files {
            command.arg("-f").arg(file);
        }
        output(command.args(arguments))
    }

    fn down(&self) -> Result<String> {
        self.compose(&["down", "--volumes", "--timeout", "0"])
    }

    fn up(&self) -> Result<Containers> {
        self.down()?;
        self.compose(&["up", "-d", "--no-build"])?;
        let id = |service: &&str| Ok(self.compose(&["ps", "-q", service])?.trim().to_owned());
        let endpoints: Vec<_> = (1..=NODES).map(|node| format!("127.0.0.1:710{node}")).collect();
        let contact = ClusterAccess {
            entrance: Entrance::direct(&endpoints),
            endpoints,
            agents: SERVICES[NODES..].iter().map(ToString::to_string).collect(),
            // This cluster requires no secret.
            secret: ClusterSecret::generate(),
        };
        let ids = SERVICES.iter().map(id).collect::<Result<_>>()?;
        Ok(Containers { ids, contact, starts: Default::default(), hosts: Mutex::default() })
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        // Ignore errors: the container engine may be gone, and the next run removes what is left.
        let _ = self.compose(&["unpause"]);
        let _ = self.compose(&["logs", "--no-color"]).map(|log| std::fs::write(&self.log, log));
        let _ = self.down();
    }
}

/// The running containers. Each list is in the order of [`SERVICES`].
struct Containers {
    ids: Vec<String>,
    contact: ClusterAccess,
    starts: [AtomicU32; SERVICES.len()],
    /// The hosts whose packet filter is set up. A restarted container has a new network namespace.
    hosts: Mutex<[Option<Host>; SERVICES.len()]>,
}

impl Testbed for Containers {
    fn contact(&self) -> &ClusterAccess {
        &self.contact
    }

    fn starts(&self, place: usize) -> Result<u32> {
        Ok(self.starts[place].load(Ordering::Relaxed))
    }

    async fn strike(&self, planned: &PlannedFault) -> Result<FaultOutcome> {
        let (mut dice, agents) = (SeededRng::new(planned.draw), SERVICES.len() - NODES);
        let (nodes, agent) = (dice.shuffled(NODES), NODES + dice.below(agents));
        let leader = self.contact.leader().await?.map_or(nodes[0], |(place, _)| place);
        match planned.fault {
            Fault::Pause => self.pause(nodes[0], planned.lasts).await,
            Fault::PauseAgent => self.pause(agent, planned.lasts).await,
            Fault::KillLeader => self.restart(&[leader]),
            Fault::KillAll => self.restart(&nodes),
            Fault::KillRandom => self.restart(&nodes[dice.below(NODES)..]),
            Fault::KillAgent => self.restart(&[agent]),
            Fault::KillWorker => {
                let killed = docker(&["exec", &self.ids[agent], "timeout", "10", "sh", "-c", KILL_A_WORKER]);
                Ok((format!("a worker on {}", SERVICES[agent]), killed.ok().map(|_| "killed by signal 9".to_owned())))
            }
            Fault::Loss => {
                let dropped = self.dropping(planned.lasts, |hosts| net::lose(&hosts[..NODES])).await?;
                Ok((format!("{LOSS_PERCENT} % between nodes"), dropped))
            }
            cut => {
                let shape = cuts::pairs(cut, Hosts { nodes: NODES, agents, leader }, &mut dice);
                let (pairs, words) = shape.context("this fault is not supported in containers")?;
                Ok((words, self.dropping(planned.lasts, |hosts| net::cut(hosts, &pairs)).await?))
            }
        }
    }

    fn take_ends(&self, begin: Instant) -> Result<Vec<End>> {
        let mut ends = Vec::new();
        for (place, name) in SERVICES.iter().enumerate() {
            let status = self.inspect(place, "{{if not .State.Running}}{{.State.ExitCode}}{{end}}")?;
            if !status.is_empty() {
                let log = Command::new("docker").args(["logs", "--tail", "20", &self.ids[place]]).output()?.stderr;
                let text = describe_exit(name, &format!("status {status}"), &String::from_utf8_lossy(&log));
                ends.push(End { at: nanos(begin), back: u64::MAX, status: status.parse().ok(), text });
            }
        }
        Ok(ends)
    }
}

impl Containers {
    fn inspect(&self, place: usize, what: &str) -> Result<String> {
        docker(&["inspect", "--format", what, &self.ids[place]])
    }

    async fn pause(&self, place: usize, lasts: Duration) -> Result<FaultOutcome> {
        docker(&["pause", &self.ids[place]])?;
        sleep(lasts).await;
        let stood = self.inspect(place, "{{.State.Paused}}")? == "true";
        docker(&["unpause", &self.ids[place]])?;
        Ok((SERVICES[place].to_owned(), stood.then(|| "the container was paused".to_owned())))
    }

    /// Kills and restarts these containers. Fails if one of them is not running.
    fn restart(&self, places: &[usize]) -> Result<FaultOutcome> {
        let all =
            |verb: &str| done(Command::new("docker").arg(verb).args(places.iter().map(|place| &self.ids[*place])));
        all("kill")?;
        all("wait")?;
        for place in places {
            self.starts[*place].fetch_add(1, Ordering::Relaxed);
            self.hosts()[*place] = None;
        }
        all("start")?;
        let names: Vec<_> = places.iter().map(|place| SERVICES[*place]).collect();
        Ok((names.join(" "), Some("killed by signal 9, restarted".to_owned())))
    }

    async fn dropping(&self, lasts: Duration, rules: impl FnOnce(&[Host]) -> Result<()>) -> Result<Option<String>> {
        let hosts = (0..SERVICES.len()).map(|place| self.host(place)).collect::<Result<Vec<_>>>()?;
        let before = net::dropped(&hosts)?;
        rules(&hosts)?;
        sleep(lasts).await;
        hosts.iter().try_for_each(Host::heal)?;
        let dropped = net::dropped(&hosts)? - before;
        Ok((dropped > 0).then(|| format!("{dropped} packets dropped")))
    }

    fn host(&self, place: usize) -> Result<Host> {
        if let Some(host) = &self.hosts()[place] {
            return Ok(host.clone());
        }
        let address = self.inspect(place, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")?;
        let address = address.parse().with_context(|| format!("{} has no address", SERVICES[place]))?;
        let host = Host::of_container(SERVICES[place], &self.ids[place], address)?;
        Ok(self.hosts()[place].insert(host).clone())
    }

    fn hosts(&self) -> MutexGuard<'_, [Option<Host>; SERVICES.len()]> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
