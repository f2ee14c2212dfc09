//! The kinds of load. Each reproduces a workload that is known to be able to destabilize a leader.

use std::fmt::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use futures::stream::{self, StreamExt, TryStreamExt};
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::idle_agent::IdleAgent;
use super::{Cluster, commit, terminate};

const LONG_PROTOCOL_SIZE: usize = 200_000;
const MEDIUM_PROTOCOL_SIZE: usize = 9_000;
const MEDIUM_APP: &str = "Medium";
const CLIENTS: usize = 1_024;
/// The interval between checks that all agents still hold their leases.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LEASES: usize = 2_000;
/// Number of agents that connect at a time.
const AGENT_BATCH_SIZE: usize = 32;

/// What to put on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Repeatedly deploy an app whose protocol has 200,000 interactions
    Protocol,
    /// Repeatedly deploy six such apps concurrently
    Protocols,
    /// Start and terminate sessions of a protocol of 9,000 interactions
    Sessions,
    /// Run 1,024 clients, each with one write in flight
    Clients,
    /// Connect 2,000 idle agents that only renew their leases
    Leases,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("unknown", clap::builder::PossibleValue::get_name))
    }
}

/// A load, with the setup that it needs before measurement starts.
pub(super) struct PreparedLoad {
    site: Cluster,
    kind: Kind,
    next: Arc<AtomicU64>,
    agents: Vec<IdleAgent>,
}

impl Kind {
    pub(super) async fn prepare(self, site: &Cluster) -> Result<PreparedLoad> {
        if self == Kind::Sessions {
            deploy_ring(&site.client, MEDIUM_APP, MEDIUM_PROTOCOL_SIZE).await?;
        }
        let agents = if self == Kind::Leases { many(site).await? } else { Vec::new() };
        Ok(PreparedLoad { site: site.clone(), kind: self, next: Arc::default(), agents })
    }
}

impl PreparedLoad {
    /// Applies the load. Returns only if the load itself fails.
    pub(super) async fn press(self) -> Result<u64> {
        match self.kind {
            Kind::Protocol => self.protocols(1).await,
            Kind::Protocols => self.protocols(6).await,
            Kind::Sessions => self.sessions().await,
            Kind::Clients => self.clients().await,
            Kind::Leases => self.leases().await,
        }
    }

    async fn protocols(self, at_once: usize) -> Result<u64> {
        let mut clients = JoinSet::new();
        for _ in 0..at_once {
            let (site, next) = (self.site.clone(), Arc::clone(&self.next));
            clients.spawn(async move {
                loop {
                    let name = format!("Long{}", next.fetch_add(1, Ordering::Relaxed));
                    // The cluster compiles the protocol, and then rejects it as too large.
                    is_load(deploy_ring(&site.client, &name, LONG_PROTOCOL_SIZE).await, &["LIMIT", "OVERLOADED"])?;
                }
            });
        }
        never(clients).await
    }

    async fn sessions(self) -> Result<u64> {
        loop {
            // Without an agent, the session would wait, and the number of waiting sessions is limited.
            let id = format!("{}-{}", self.kind, self.next.fetch_add(1, Ordering::Relaxed));
            let request = v1::AppStartRequest { app: MEDIUM_APP.to_owned(), id: id.clone(), ..Default::default() };
            self.site.client.start_app_session(request).await?;
            terminate(&self.site.client, &id).await?;
        }
    }

    async fn clients(self) -> Result<u64> {
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            let client = self.site.client.clone();
            clients.spawn(async move {
                loop {
                    is_load(commit(&client).await, &[])?;
                }
            });
        }
        never(clients).await
    }

    async fn leases(self) -> Result<u64> {
        loop {
            sleep(POLL_INTERVAL).await;
            let gone = self.agents.iter().filter(|agent| !agent.is_attached()).count();
            ensure!(gone == 0, "{gone} of {LEASES} agents lost their lease");
        }
    }
}

/// Attaches `LEASES` idle agents.
async fn many(site: &Cluster) -> Result<Vec<IdleAgent>> {
    let names: Vec<String> = (0..LEASES).map(|number| format!("idle-{number}")).collect();
    let coming = stream::iter(&names).map(|name| IdleAgent::attach(site, name)).buffer_unordered(AGENT_BATCH_SIZE);
    coming.try_collect().await
}

/// Deploys an app whose protocol has `interactions` messages that go around a ring of three roles. Its workers do nothing.
async fn deploy_ring(client: &Client, name: &str, interactions: usize) -> Result<(), ClientError> {
    let mut text = format!("module ring;\nglobal protocol {name}(role A, role B, role C) {{\n");
    let roles = ["A", "B", "C"];
    for at in 0..interactions {
        let _ = writeln!(text, "m{}() from {} to {};", at % 50, roles[at % 3], roles[(at + 1) % 3]);
    }
    let manifest = json!({"name": name, "protocol": "ring.scr", "command": ["true"]}).to_string();
    let sources = [("ring.scr".to_owned(), text + "}\n")].into();
    let request = v1::DeployRequest { manifest, sources, directory: "/".to_owned(), ..Default::default() };
    client.deploy(request).await.map(drop)
}

/// Fails on a rejection for any reason other than `reasons`, because such a request puts no load on the cluster. Other errors, such as
/// timeouts, are ignored, and the caller retries.
fn is_load<T>(answer: Result<T, ClientError>, reasons: &[&str]) -> Result<()> {
    match answer {
        Err(ClientError::Refused { reason, message, .. }) if !reasons.contains(&reason.as_str()) => bail!(message),
        _ => Ok(()),
    }
}

/// Waits for tasks that run until they are dropped, and returns the first error.
async fn never(mut tasks: JoinSet<Result<()>>) -> Result<u64> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(0)
}
