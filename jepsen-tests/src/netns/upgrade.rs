//! A rolling upgrade under load: every process of the cluster is restarted in turn with the new build, then the
//! previous one, and then the new one again. Finally the feature level is raised, after which a downgrade is
//! impossible. Whenever the nodes run both builds, leadership is transferred from each build to the other.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_proto::v1::{Agent, CordonAgentRequest, Duty, GetStatusRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::site::{AGENT_METRICS_PORT, Cluster, Member};
use crate::history::nanos;
use crate::run::note_bite;
use crate::verdict::FaultRecord;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time allowed for a process to shut down gracefully, or to come back.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);

/// A build of the program under test.
#[derive(Clone, Debug)]
pub struct Build {
    /// Its name in the verdict.
    pub name: &'static str,
    /// The program.
    pub program: PathBuf,
    /// Further arguments for its nodes.
    pub node_args: Vec<String>,
}

/// The builds of an upgrade.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// The build that the cluster starts with.
    pub from: Build,
    /// The build under test.
    pub to: Build,
}

/// Upgrades a running cluster.
pub async fn roll(site: &Cluster, Upgrade { from, to }: &Upgrade, begin: Instant) -> Result<Vec<FaultRecord>> {
    let mut bites = Vec::new();
    let mut note = |bite: FaultRecord| {
        note_bite(&bite);
        bites.push(bite);
    };
    for (replaced, build) in [(from, to), (to, from), (from, to)] {
        let bite = |target: &Member, from| {
            let (target, effect) = (target.host.name.clone(), Some(format!("runs the {} build", build.name)));
            FaultRecord { fault: "upgrade".to_owned(), target, from, to: nanos(begin), effect }
        };
        for (id, node) in (1..).zip(&site.nodes) {
            let from = nanos(begin);
            replace_node(site, node, build).await?;
            note(bite(node, from));
            if id < site.nodes.len() as u64 {
                note(transfer(site, (id + 1, replaced), (id, build), begin).await?);
                note(transfer(site, (id, build), (id + 1, replaced), begin).await?);
            }
        }
        for agent in &site.agents {
            let from = nanos(begin);
            replace_agent(site, agent, build).await?;
            note(bite(agent, from));
        }
    }
    let before = nanos(begin);
    let level = raise(site).await?;
    let effect = Some(format!("feature level {level} is in force on all nodes"));
    note(FaultRecord { fault: "raise".to_owned(), target: "all".to_owned(), from: before, to: nanos(begin), effect });
    note(go_back(site, &site.nodes[0], from, to, begin).await?);
    Ok(bites)
}

async fn within<T>(what: &str, mut look: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let deadline = Instant::now() + RESTART_TIMEOUT;
    loop {
        if let Some(seen) = look().await? {
            return Ok(seen);
        }
        ensure!(Instant::now() < deadline, "{what} after {} s", RESTART_TIMEOUT.as_secs());
        sleep(POLL_INTERVAL).await;
    }
}

async fn ended(member: &Member) -> Result<()> {
    member.process().dismiss()?;
    let name = &member.host.name;
    within(&format!("{name} has not exited"), async || Ok((!member.process().is_running()?).then_some(()))).await
}

/// Stops a node, and restarts it with another build.
async fn replace_node(site: &Cluster, node: &Member, build: &Build) -> Result<()> {
    ended(node).await?;
    node.run_with(build);
    node.start()?;
    follows(site, node).await
}

/// Transfers leadership between two nodes, each given with its build. The successor must lead in the very next term,
/// because ordinary elections after a failed transfer may choose it too.
async fn transfer(
    site: &Cluster,
    (leader, leader_build): (u64, &Build),
    (successor, successor_build): (u64, &Build),
    begin: Instant,
) -> Result<FaultRecord> {
    let (client, from) = (site.contact.client()?, nanos(begin));
    let lead = async |node: u64| {
        client.transfer_leader(Some(node)).await.ok()?;
        let status = client.get_status(GetStatusRequest::default()).await.ok()?;
        (status.leader_id == node).then_some(status.term)
    };
    let mut attempts = 0;
    let term = within(&format!("node {leader} has not transferred leadership to node {successor}"), async || {
        attempts += 1;
        let Some(before) = lead(leader).await else { return Ok(None) };
        Ok(lead(successor).await.filter(|term| *term == before + 1))
    })
    .await?;
    let target = format!("node {leader} ({} build)", leader_build.name);
    let effect =
        Some(format!("node {successor} ({} build) leads in term {term}, at attempt {attempts}", successor_build.name));
    Ok(FaultRecord { fault: "transfer".to_owned(), target, from, to: nanos(begin), effect })
}

/// Stops an agent once all its roles have moved, and restarts it with another build.
async fn replace_agent(site: &Cluster, agent: &Member, build: &Build) -> Result<()> {
    let (client, name) = (site.contact.client()?, &agent.host.name);
    let is_to = async |duty: Duty| {
        let request = CordonAgentRequest { agent: name.clone(), duty: duty.into(), ..Default::default() };
        let is_set = async || Ok(client.cordon_agent(request.clone()).await.ok());
        within(&format!("{name} is not {duty:?}"), is_set).await
    };
    let becomes = async |words: &str, seen: fn(&Agent) -> bool| {
        within(&format!("{name} {words}"), async || {
            let status = client.get_status(GetStatusRequest::default()).await;
            Ok(status
                .is_ok_and(|status| status.agents.iter().any(|agent| agent.id == *name && seen(agent)))
                .then_some(()))
        })
        .await
    };
    is_to(Duty::Draining).await?;
    if let Err(error) = becomes("still has roles", |agent| agent.roles == 0).await {
        let remaining = client.get_agent(name, false).await.map(|details| details.roles);
        return Err(error.context(format!("the drain of {name} waits for {remaining:#?}")));
    }
    ended(agent).await?;
    agent.run_with(build);
    agent.start()?;
    // The lease of the previous process may still be valid, so `live` does not show that this one has registered.
    within(&format!("{name} is not ready"), async || Ok(is_ready(agent).await.unwrap_or(false).then_some(()))).await?;
    becomes("has not reconnected", |agent| agent.live).await?;
    is_to(Duty::Open).await
}

async fn is_ready(agent: &Member) -> Result<bool> {
    let endpoint = agent.endpoint();
    let (host, _) = endpoint.rsplit_once(':').context("the endpoint has no port")?;
    let mut stream = TcpStream::connect((host, AGENT_METRICS_PORT)).await?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: agent\r\nConnection: close\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer.starts_with("HTTP/1.1 200"))
}

/// Waits until a node has caught up with the leader's log.
async fn follows(site: &Cluster, node: &Member) -> Result<()> {
    let (cluster, own) = (site.contact.client()?, site.contact.client()?.for_endpoints([node.endpoint()])?);
    let name = &node.host.name;
    let end = within("no leader", async || {
        Ok(cluster.get_status(GetStatusRequest::default()).await.ok().map(|status| status.last_log_index))
    });
    let end = end.await?;
    within(&format!("{name} has not caught up"), async || {
        let said = own.statuses(false).await.into_iter().next();
        let follows =
            said.is_some_and(|(_, said)| said.is_ok_and(|said| said.applied_index >= end && said.leader_id != 0));
        Ok(follows.then_some(()))
    })
    .await
}

/// Raises the level, and waits until it is in force everywhere.
async fn raise(site: &Cluster) -> Result<u32> {
    let client = site.contact.client()?;
    let mut refused = None;
    let raised = within("the feature level is not raised", async || match client.raise_level().await {
        Ok(level) => Ok(Some(level)),
        Err(error) => {
            refused = Some(error);
            Ok(None)
        }
    });
    let raised = raised.await;
    let level = raised.with_context(|| refused.map_or_default(|refused| refused.to_string()))?;
    ensure!(level > 1, "the feature level is still 1");
    within("the feature level is not in force on all nodes", async || {
        let said = client.statuses(false).await;
        Ok(said.iter().all(|(_, said)| said.as_ref().is_ok_and(|said| said.level == level)).then_some(()))
    })
    .await?;
    Ok(level)
}

/// Checks that the previous build exits when it meets the raised level, and then restores the new one.
async fn go_back(site: &Cluster, node: &Member, from: &Build, to: &Build, begin: Instant) -> Result<FaultRecord> {
    let (before, target) = (nanos(begin), node.host.name.clone());
    ended(node).await?;
    // Only the next exit is expected.
    node.process().hold_ends()?;
    node.run_with(from);
    node.start()?;
    within(&format!("{target} is still running the {} build", from.name), async || {
        Ok((!node.process().is_running()?).then_some(()))
    })
    .await?;
    let ends: Vec<String> = node.process().take_ends().into_iter().map(|end| end.text).collect();
    node.run_with(to);
    node.start()?;
    follows(site, node).await?;
    let effect = Some(format!("with the {} build, {}", from.name, ends.join(", ")));
    Ok(FaultRecord { fault: "go back".to_owned(), target, from: before, to: nanos(begin), effect })
}
