//! The kinds of load. Each reproduces a workload that is known to be able to destabilize a leader.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use futures::stream::{self, StreamExt, TryStreamExt};
use rekindle_proto::v1::Mode;
use rekindle_rpc::ClientError;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::stand_in::FakeAgent;
use super::{Cluster, cancel, commit, register, ring};

const LONG_PROTOCOL_SIZE: usize = 200_000;
const MEDIUM_PROTOCOL_SIZE: usize = 9_000;
/// Slightly below the cluster's session limit, because an earlier load may have left a session behind.
const SESSIONS: usize = 4_000;
const CLIENTS: usize = 1_024;
/// The interval between checks that all agents still hold their leases.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LEASES: usize = 2_000;
/// Number of agents that connect at a time.
const AGENT_BATCH_SIZE: usize = 32;
/// The size of one checkpoint: 21,000 of them total 60 MB.
const CHECKPOINT: usize = 60_000_000 / 21_000;
/// The checkpoints per session, limited because a role's history is bounded.
const CHECKPOINTS: u64 = 21_000;

/// What to put on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Repeatedly submit a protocol of 200,000 interactions for registration
    Protocol,
    /// Repeatedly submit six protocols of 200,000 interactions concurrently
    Protocols,
    /// Start and cancel sessions of a protocol of 9,000 interactions
    Sessions,
    /// Repeatedly store 60 MB of checkpoints in 21,000 log entries
    Checkpoints,
    /// Connect and disconnect agents while 4,000 sessions wait for an agent
    Agents,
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
    /// The id of the protocol that was registered for this load, if any.
    protocol: String,
    next: Arc<AtomicU64>,
    agent: Option<FakeAgent>,
    /// Idle agents that only renew their leases.
    others: Vec<FakeAgent>,
}

impl Kind {
    pub(super) async fn prepare(self, site: &Cluster) -> Result<PreparedLoad> {
        let text = match self {
            Kind::Sessions => ring("Medium", MEDIUM_PROTOCOL_SIZE),
            Kind::Checkpoints | Kind::Agents => {
                "module Ball;\nglobal protocol Ball(role A, role B) {\n  rec Again { ping() from A to B; pong() from B \
                 to A; continue Again; }\n}\n"
                    .to_owned()
            }
            Kind::Protocol | Kind::Protocols | Kind::Clients | Kind::Leases => String::new(),
        };
        let protocol = if text.is_empty() { String::new() } else { register(&site.client, text).await? };
        let next = Arc::new(AtomicU64::new(0));
        let agent = match self {
            Kind::Checkpoints | Kind::Agents => Some(FakeAgent::attach(site, "first").await?),
            Kind::Protocol | Kind::Protocols | Kind::Sessions | Kind::Clients | Kind::Leases => None,
        };
        let others = if self == Kind::Leases { many(site).await? } else { Vec::new() };
        let ready = PreparedLoad { site: site.clone(), kind: self, protocol, next, agent, others };
        if self == Kind::Agents {
            for _ in 0..SESSIONS {
                ready.start(&["A", "B"], Mode::Restart).await?;
            }
        }
        Ok(ready)
    }
}

impl PreparedLoad {
    /// Applies the load. Returns only if the load itself fails.
    pub(super) async fn press(self) -> Result<u64> {
        match self.kind {
            Kind::Protocol => self.protocols(1).await,
            Kind::Protocols => self.protocols(6).await,
            Kind::Sessions => self.sessions().await,
            Kind::Checkpoints => self.checkpoints().await,
            Kind::Agents => self.agents().await,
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
                    is_load(register(&site.client, ring(&name, LONG_PROTOCOL_SIZE)).await, &["LIMIT", "OVERLOADED"])?;
                }
            });
        }
        never(clients).await
    }

    async fn sessions(self) -> Result<u64> {
        loop {
            // Cancel each session: without an agent it would wait, and the number of waiting sessions is limited.
            let session = self.start(&["A", "B", "C"], Mode::Checkpoint).await?;
            cancel(&self.site.client, &session).await?;
        }
    }

    async fn checkpoints(mut self) -> Result<u64> {
        while let Some(agent) = self.agent.take() {
            let session = self.start(&["A", "B"], Mode::Checkpoint).await?;
            // A leader that cannot confirm its leadership in time disconnects all agents, so reattach after an error.
            self.agent = match fill(&agent, &session).await {
                Ok(()) => Some(agent),
                Err(_) => Some(FakeAgent::attach(&self.site, "first").await?),
            };
            cancel(&self.site.client, &session).await?;
        }
        Ok(0)
    }

    async fn agents(self) -> Result<u64> {
        let mut here = self.agent;
        loop {
            // The dropped agent's lease expires, and all of its sessions are reassigned to the next agent.
            drop(here.take());
            let name = format!("agent-{}", self.next.fetch_add(1, Ordering::Relaxed));
            let agent = FakeAgent::attach(&self.site, &name).await?;
            agent.has_been_given(SESSIONS).await?;
            here = Some(agent);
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
            let gone = self.others.iter().filter(|agent| !agent.is_attached()).count();
            ensure!(gone == 0, "{gone} of {LEASES} agents lost their lease");
        }
    }

    async fn start(&self, roles: &[&str], mode: Mode) -> Result<String> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let session = format!("{}-{number}", self.kind);
        let request = super::session(&session, &self.protocol, roles, mode);
        self.site.client.start_session(request).await?;
        Ok(session)
    }
}

/// Attaches `LEASES` idle agents.
async fn many(site: &Cluster) -> Result<Vec<FakeAgent>> {
    let names: Vec<String> = (0..LEASES).map(|number| format!("idle-{number}")).collect();
    let coming = stream::iter(&names).map(|name| FakeAgent::attach(site, name)).buffer_unordered(AGENT_BATCH_SIZE);
    coming.try_collect().await
}

/// Stores `CHECKPOINTS` checkpoints in a session.
async fn fill(agent: &FakeAgent, session: &str) -> Result<()> {
    let generation = agent.runs(session).await?;
    for count in 0..CHECKPOINTS {
        agent.store(session, generation, count, vec![1; CHECKPOINT]).await?;
    }
    Ok(())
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
