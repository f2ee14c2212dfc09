//! Real processes in network namespaces of the run.
//!
//! The harness re-executes itself under `unshare`, in its own network, mount and PID namespaces. Everything that it
//! creates there (the nodes' namespaces, the bridge, filter rules, mounts, loop devices and processes) is removed when
//! it exits, even if it is killed.

pub mod attached;
pub mod cuts;
pub mod delay;
pub mod disk;
pub mod enter;
mod exhaustion;
mod membership;
pub mod nemesis;
pub mod net;
mod outage;
pub mod process;
pub mod proxy;
pub mod site;
pub mod upgrade;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;

use self::nemesis::Nemesis;
use self::site::Cluster;
use self::upgrade::Upgrade;
use crate::run::{self, Options};
use crate::verdict::Verdict;

/// The cluster of a run.
#[derive(Clone, Debug)]
pub struct Layout {
    /// How many nodes.
    pub nodes: usize,
    /// How many agents.
    pub agents: usize,
    /// The binary under test.
    pub rekindle: PathBuf,
    /// Further arguments for every node.
    pub node_args: Vec<String>,
    /// Whether clients and attached workers reach the cluster only through a [`proxy`].
    pub is_proxied: bool,
    /// The builds to upgrade between, instead of injecting faults.
    pub upgrade: Option<Upgrade>,
}

/// Performs one run, unless interrupted. Must be called [inside the namespaces](enter).
pub async fn run(options: &Options, layout: &Layout) -> Result<Verdict> {
    let mounts = tempfile::Builder::new().prefix("rekindle-jepsen-").tempdir()?;
    let outcome = run::unless_interrupted(on_a_new_site(options, layout, mounts.path()), enter::told_to_stop()).await;
    // The mounts vanish with the run's namespace, but the directory does not, so unmount them to remove it.
    let _ = std::process::Command::new("sh")
        .args(["-c", "for m in \"$1\"/*/; do umount -l \"$m\"; done 2>/dev/null", "sh"])
        .arg(mounts.path())
        .status();
    outcome
}

async fn on_a_new_site(options: &Options, layout: &Layout, mounts: &Path) -> Result<Verdict> {
    options.prepare()?;
    enter::prepare(mounts)?;
    let site = Cluster::new(options, layout, mounts)?;
    site.start()?;
    run::on(Arc::new(Nemesis::new(site, layout.upgrade.clone())), options, mounts).await
}
