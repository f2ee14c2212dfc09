//! An agent that only holds a lease.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use rekindle_model::cluster::features::Level;
use rekindle_net::backoff::Backoff;
use rekindle_net::secret::Credential;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind;
use rekindle_proto::v1::agents_client::AgentsClient;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{COMMIT_TIMEOUT, Cluster};

/// The same as a real agent's with the default lease duration.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of queued outgoing messages.
const OUTBOX_CAPACITY: usize = 64;

/// Disconnects without notice when dropped, so that its lease has to expire.
pub(super) struct IdleAgent {
    renewing: JoinHandle<()>,
    listening: JoinHandle<()>,
}

impl Drop for IdleAgent {
    fn drop(&mut self) {
        self.renewing.abort();
        self.listening.abort();
    }
}

impl IdleAgent {
    /// Attaches to the leader, with retries, because the leader may be busy with other agents.
    pub(super) async fn attach(site: &Cluster, name: &str) -> Result<Self> {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let attached = async {
            loop {
                match greet(site, name).await {
                    Ok(stream) => return stream,
                    Err(_) => sleep(backoff.next_wait()).await,
                }
            }
        };
        let attached = timeout(COMMIT_TIMEOUT * 6, attached).await;
        let (outbox, mut inbox) = attached.context("timed out waiting for a leader to accept the agent")?;
        let listening = tokio::spawn(async move { while let Ok(Some(_)) = inbox.message().await {} });
        Ok(IdleAgent { renewing: tokio::spawn(renew(outbox)), listening })
    }

    /// Whether its stream to the leader is still open.
    pub(super) fn is_attached(&self) -> bool {
        !self.listening.is_finished()
    }
}

async fn greet(site: &Cluster, name: &str) -> Result<(mpsc::Sender<v1::AgentMessage>, Streaming<v1::NodeMessage>)> {
    let leader = site.client.find_leader().await.map_err(|unfound| anyhow!("{unfound:?}"))?;
    let (outbox, outgoing) = mpsc::channel(OUTBOX_CAPACITY);
    let hello = v1::Hello {
        agent: name.to_owned(),
        instance: 1,
        address: "127.0.0.1:1".to_owned(),
        token: name.as_bytes().to_vec(),
        highest_level: Level::HIGHEST.0,
        ..Default::default()
    };
    outbox.send(v1::AgentMessage { kind: Some(Kind::Hello(hello)) }).await?;
    let mut client = AgentsClient::with_interceptor(leader.channel, Credential::new(Some(&site.secret)));
    Ok((outbox, client.attach(ReceiverStream::new(outgoing)).await?.into_inner()))
}

async fn renew(outbox: mpsc::Sender<v1::AgentMessage>) {
    for number in 1.. {
        sleep(RENEW_INTERVAL).await;
        let renewal = v1::Renew { number, ..v1::Renew::default() };
        if outbox.send(v1::AgentMessage { kind: Some(Kind::Renew(renewal)) }).await.is_err() {
            return;
        }
    }
}
