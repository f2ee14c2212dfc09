//! Membership faults: removes and replaces nodes as an operator would.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_node::ExitKind;
use rekindle_proto::v1::GetStatusRequest;
use tokio::time::sleep;

use super::site::{Cluster, Member};
use crate::run::FaultOutcome;
use crate::schedule::SeededRng;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Removes a running node, which must exit by itself. A new one then joins at its address.
pub(super) async fn renew(site: &Cluster, node: &Member) -> Result<FaultOutcome> {
    let (client, old) = (site.contact.client()?, number(site, node).await?);
    until("the node is removed", async || Ok(client.remove_node(old).await?)).await?;
    until("the removed node exits", async || (!node.process().is_running()?).then_some(()).context("still running"))
        .await?;
    let status = node.process().take_ends().pop().and_then(|end| end.status.code());
    ensure!(status == Some(ExitKind::Removed.exit_status().into()), "the removed node {old} exited with {status:?}");
    let new = join(site, node).await?;
    Ok((node.host.name.clone(), Some(format!("node {old} exited, node {new} replaced it as a voter"))))
}

/// Restarts a node with a flipped bit in its files. It may refuse to start, or continue if the bit is harmless, which
/// the digests verify. The disk is not trusted again, so the node is replaced.
pub(super) async fn flip(site: &Cluster, node: &Member, lasts: Duration, dice: &mut SeededRng) -> Result<FaultOutcome> {
    let (client, old) = (site.contact.client()?, number(site, node).await?);
    node.process().kill()?;
    let flipped = node.disk.flip_bit(dice)?;
    node.start()?;
    sleep(lasts).await;
    let words = if node.process().kill()? { "kept running" } else { "exited" };
    node.process().take_ends();
    until("the node is replaced", async || Ok(client.replace_node(old, &node.endpoint()).await?)).await?;
    let new = join(site, node).await?;
    Ok((node.host.name.clone(), Some(format!("{flipped}; node {old} {words}, node {new} replaced it as a voter"))))
}

/// Transfers leadership to another node.
pub(super) async fn transfer(site: &Cluster) -> Result<FaultOutcome> {
    let client = site.contact.client()?;
    let to = until("another node leads", async || Ok(client.transfer_leader(None).await?)).await?;
    Ok(("the leader".to_owned(), Some(format!("node {to} leads"))))
}

/// Starts a node on an empty directory, and promotes it to voter. Returns its id.
async fn join(site: &Cluster, node: &Member) -> Result<u64> {
    std::fs::remove_dir_all(node.disk.data())?;
    node.joins(&site.contact.endpoints);
    node.start()?;
    let (client, new) = (site.contact.client()?, number(site, node).await?);
    until("the new node is a voter", async || Ok(client.promote_node(new).await?)).await?;
    Ok(new)
}

async fn number(site: &Cluster, node: &Member) -> Result<u64> {
    let client = site.contact.client()?;
    until("the cluster has a node at that endpoint", async || {
        let nodes = client.get_status(GetStatusRequest::default()).await?.nodes;
        Ok(nodes.iter().find(|known| known.endpoint == node.endpoint()).context("no member has that endpoint")?.id)
    })
    .await
}

/// Retries an idempotent step until it succeeds.
async fn until<T>(what: &str, step: impl AsyncFn() -> Result<T>) -> Result<T> {
    let end = Instant::now() + STEP_TIMEOUT;
    loop {
        match step().await {
            Err(_) if Instant::now() < end => sleep(POLL_INTERVAL).await,
            outcome => return outcome.with_context(|| format!("timed out waiting until {what}")),
        }
    }
}
