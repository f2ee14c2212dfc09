//! A cluster of three nodes on this machine, as child processes of this one.
//!
//! A child gets its listening socket as standard input: the port is bound before the child starts, so no other process can take it. Its
//! standard output is the reading end of a pipe, which closes when this process ends, however it does. The child then exits. A child that
//! exits on its own is restarted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, PipeReader, PipeWriter};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_files::Links;
use rekindle_launch::program;
use rekindle_model::ids::NodeId;
use rekindle_net::backoff::Backoff;
use rekindle_net::encryption;
use rekindle_net::secret::variables;
use rekindle_node::ExitKind;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

const NODES: usize = 3;
/// Far more than the address file needs.
const MAX_ADDRESSES_BYTES: u64 = 4 << 10;
/// Delay before restarting a node that exited; it grows each time the node exits early.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A node that ran for this long counts as healthy, which resets its restart backoff.
const HEALTHY_UPTIME: Duration = Duration::from_mins(1);

/// The running nodes.
pub struct LocalNodes {
    nodes: BTreeMap<NodeId, Node>,
    endpoints: Vec<String>,
    /// The reason of each node that has exited permanently.
    pub(crate) refusals: watch::Receiver<Vec<String>>,
}

struct Node {
    orders: mpsc::Sender<Order>,
    keeper: JoinHandle<()>,
}

enum Order {
    /// Send SIGKILL, then restart the node. The reply is sent once the signal has been sent.
    Kill(oneshot::Sender<()>),
    /// Send SIGKILL, and do not restart the node.
    Stop,
}

/// Everything needed to start or restart one node.
struct NodeLaunch {
    id: NodeId,
    address: SocketAddr,
    peers: String,
    folder: PathBuf,
    secret_file: Option<PathBuf>,
    flags: Vec<String>,
    log: PathBuf,
    filter: String,
    /// Nothing is written to it, and no child inherits the writing end.
    lifeline: (PipeReader, PipeWriter),
}

impl LocalNodes {
    /// Starts the nodes with their data below `folder`, which must exist. Does not wait for them to elect a leader.
    pub fn start(folder: &Path, secret_file: &Path, filter: &str) -> Result<Self> {
        Self::start_at(&any_ports(), folder, Some(secret_file), &[], filter)
    }

    /// Starts one node for each address, unless the directory has the addresses of an earlier run.
    pub(crate) fn start_at(
        wanted: &[String],
        folder: &Path,
        secret_file: Option<&Path>,
        flags: &[String],
        filter: &str,
    ) -> Result<Self> {
        let listeners = listeners(&folder.join("addresses"), wanted)?;
        let addresses: BTreeMap<NodeId, SocketAddr> =
            listeners.iter().map(|(id, listener)| Ok((*id, listener.local_addr()?))).collect::<std::io::Result<_>>()?;
        let peers: Vec<_> = addresses.iter().map(|(id, address)| format!("{id}={address}")).collect();
        let mut nodes = BTreeMap::new();
        let (refused, refusals) = watch::channel(Vec::new());
        for (id, listener) in listeners {
            let plan = NodeLaunch {
                id,
                address: listener.local_addr()?,
                peers: peers.join(","),
                folder: folder.join(format!("node-{id}")),
                secret_file: secret_file.map(Path::to_owned),
                flags: flags.to_vec(),
                log: folder.join(format!("node-{id}.log")),
                filter: filter.to_owned(),
                lifeline: std::io::pipe().context("cannot create a pipe")?,
            };
            let child = plan.spawn(listener)?;
            let (orders, inbox) = mpsc::channel(4);
            nodes.insert(id, Node { orders, keeper: tokio::spawn(keep(plan, child, inbox, refused.clone())) });
        }
        let endpoints = addresses.values().map(SocketAddr::to_string).collect();
        Ok(LocalNodes { nodes, endpoints, refusals })
    }

    /// host:port of every node.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Kills a node with SIGKILL; false if there is no such node.
    pub async fn kill(&self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get(&id) else { return false };
        let (done, killed) = oneshot::channel();
        node.orders.send(Order::Kill(done)).await.is_ok() && killed.await.is_ok()
    }

    /// Kills all nodes and waits until they are gone.
    pub async fn stop(self) {
        for node in self.nodes.values() {
            // The send fails only if the node's task has already ended, and then there is no process to kill.
            let _ = node.orders.send(Order::Stop).await;
        }
        for (_, node) in self.nodes {
            let _ = node.keeper.await;
        }
    }
}

pub(crate) fn any_ports() -> Vec<String> {
    vec!["127.0.0.1:0".to_owned(); NODES]
}

/// A bound socket for each node.
///
/// Nodes identify each other by address, so the addresses are stored in the data directory and reused by the next run.
fn listeners(file: &Path, wanted: &[String]) -> Result<BTreeMap<NodeId, TcpListener>> {
    let remembered = match rekindle_files::read_text(file, MAX_ADDRESSES_BYTES, Links::Refused) {
        Ok(text) => text.lines().map(str::to_owned).collect(),
        Err(error) if error.kind() == ErrorKind::NotFound => wanted.to_vec(),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
    };
    let (found, nodes) = (remembered.len(), wanted.len());
    ensure!(
        found == nodes,
        "{} must have {nodes} lines: it is damaged, or of a cluster of another size",
        file.display()
    );
    let bind = |address: &String| {
        TcpListener::bind(address).with_context(|| {
            format!("cannot listen on {address}\nhint: is another run, `rekindle dev` or cluster using that address?")
        })
    };
    let listeners = remembered.iter().map(bind).collect::<Result<Vec<_>>>()?;
    let mut addresses = String::new();
    for listener in &listeners {
        addresses.push_str(&format!("{}\n", listener.local_addr()?));
    }
    rekindle_files::replace(file, addresses.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
    Ok((1..).map(NodeId).zip(listeners).collect())
}

impl NodeLaunch {
    fn spawn(&self, listener: TcpListener) -> Result<Child> {
        let log = rekindle_files::open_private(&self.log, File::options().append(true))
            .with_context(|| format!("cannot write {}", self.log.display()))?;
        let mut command = Command::new(program::to_spawn());
        // The credentials in this process's environment are meant for another cluster.
        for variable in variables::ALL {
            command.env_remove(variable);
        }
        command
            .arg0("rekindle")
            .args(["node", "start", "--embedded-in", &std::process::id().to_string(), "--id", &self.id.to_string()])
            .args(["--peers", &self.peers, "--data-dir"])
            .arg(&self.folder)
            .args(self.secret_file.iter().flat_map(|file| [Path::new("--secret-file"), file.as_path()]))
            .args(&self.flags)
            .envs(encryption::variable())
            .args(["--log", &self.filter, "--color", "never"])
            .stdin(Stdio::from(OwnedFd::from(listener)))
            .stdout(self.lifeline.0.try_clone()?)
            .stderr(log)
            // Ctrl-C at the terminal goes to the group of this process, which then stops its nodes itself.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start a node")
    }

    fn respawn(&self) -> Result<Child> {
        let listener = TcpListener::bind(self.address).with_context(|| format!("cannot bind {}", self.address))?;
        self.spawn(listener)
    }

    /// The message with which the node has exited, and its hint.
    fn exit_reason(&self) -> Option<String> {
        let bytes = std::fs::read(&self.log).ok()?;
        let log = format!("\n{}", String::from_utf8_lossy(&bytes));
        let starts = ["\nerror: ", "\nrekindle: "].map(|prefix| log.rfind(prefix).map(|at| at + prefix.len()));
        let start = starts.into_iter().flatten().max()?;
        Some(log[start..].trim_end().to_owned())
    }
}

/// Supervises one node's process, restarting it when it exits, until [`Order::Stop`] arrives.
async fn keep(
    plan: NodeLaunch,
    mut child: Child,
    mut orders: mpsc::Receiver<Order>,
    refused: watch::Sender<Vec<String>>,
) {
    let mut ordered = false;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut started = Instant::now();
    loop {
        tokio::select! {
            order = orders.recv() => match order {
                Some(Order::Kill(done)) => {
                    // Fails only if the process is gone already.
                    let _ = child.start_kill();
                    let _ = done.send(());
                    ordered = true;
                }
                Some(Order::Stop) | None => {
                    let _ = child.kill().await;
                    return;
                }
            },
            status = child.wait() => {
                let code = status.as_ref().ok().and_then(std::process::ExitStatus::code);
                if [ExitKind::NoPart, ExitKind::Removed].iter().any(|end| code == Some(i32::from(end.exit_status()))) {
                    tracing::error!("node {} cannot join the cluster and is not restarted; the reason is in {}", plan.id, plan.log.display());
                    let reason = plan.exit_reason().unwrap_or_else(|| format!("node {} has exited", plan.id));
                    refused.send_modify(|reasons| reasons.push(reason));
                    return forgo(orders).await;
                }
                if !ordered {
                    let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
                    tracing::warn!("node {} ended ({how}), starting it again; its log is {}", plan.id, plan.log.display());
                }
                if std::mem::take(&mut ordered) || started.elapsed() > HEALTHY_UPTIME {
                    backoff.reset();
                }
                match revive(&plan, &mut orders, &mut backoff).await {
                    Some(again) => child = again,
                    None => return,
                }
                started = Instant::now();
            }
        }
    }
}

/// Acknowledges the remaining commands for a node that has exited permanently.
async fn forgo(mut orders: mpsc::Receiver<Order>) {
    while let Some(order) = orders.recv().await {
        match order {
            Order::Kill(done) => drop(done.send(())),
            Order::Stop => return,
        }
    }
}

/// Restarts a node after a backoff delay; `None` if [`Order::Stop`] arrives first.
async fn revive(plan: &NodeLaunch, orders: &mut mpsc::Receiver<Order>, backoff: &mut Backoff) -> Option<Child> {
    loop {
        let delay = tokio::time::sleep(backoff.next_wait());
        tokio::pin!(delay);
        loop {
            tokio::select! {
                () = &mut delay => break,
                order = orders.recv() => match order {
                    Some(Order::Kill(done)) => drop(done.send(())),
                    Some(Order::Stop) | None => return None,
                },
            }
        }
        match plan.respawn() {
            Ok(child) => return Some(child),
            Err(error) => tracing::error!(node = %plan.id, "cannot start the node again: {error:#}"),
        }
    }
}
