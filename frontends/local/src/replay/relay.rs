//! Relays frames between a worker with a service's new code (a candidate) and an agent, so that the cluster can replay its sessions against
//! that code before it is released.
//!
//! The worker sees the same frames as in a local replay. The relay alone holds the connection's lease.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use rekindle_net::attachment::Attach;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError, new_request_id};
use rekindle_wire::frames::{self, Frame, InstanceId};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::time::{interval, timeout};

use super::Pipe;

const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
const RENEWALS_PER_LEASE: u64 = 10;

/// A frame of the agent that concerns the connection.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Notice {
    Attached {
        connection: String,
        lease_ms: u64,
    },
    Renewed,
    Close {
        message: String,
    },
    #[serde(other)]
    ForWorker,
}

struct Link {
    agent: Pipe,
    secret: String,
    /// Zero if the lease needs no renewals.
    lease_ms: u64,
}

/// Returns the cluster's report, or else why the worker cannot be a candidate there.
pub(super) async fn check(
    client: &Client,
    worker: &mut Pipe,
    revision: v1::DeployRequest,
    roles: Vec<String>,
) -> Result<Result<v1::DeployCheckReply, String>> {
    let nonce = u64::from_le_bytes(new_request_id().0.last_chunk().copied().unwrap_or_default());
    let request = v1::CandidateRequest { revision: Some(revision), roles, nonce };
    let registered = match client.register_candidate(request.clone()).await {
        Err(ClientError::Refused { reason, message, .. }) if reason == "FORBIDDEN" => {
            return Ok(Err(message));
        }
        registered => registered?,
    };
    let mut link = match attach(client, &registered, &request.roles).await {
        Ok(link) => link,
        Err(problem) => return Ok(Err(problem)),
    };
    let checked = tokio::select! {
        checked = client.check_candidate(request) => checked?,
        Err(error) = link.relay(worker) => return Err(error),
    };
    link.agent.queue(&own(json!({"type": "drain", "grace_ms": 0})));
    link.agent.close(&json!({"type": "ended", "connection": link.secret})).await;
    Ok(Ok(checked))
}

/// A node relays to an agent that is unreachable from here.
async fn attach(client: &Client, registered: &v1::RegisterCandidateReply, roles: &[String]) -> Result<Link, String> {
    let mut problem = "the cluster has no agent".to_owned();
    for agent in &registered.agents {
        let mut first = Attach::new(frames::VERSION, &agent.name, client.credential());
        first.app.clone_from(&registered.app);
        first.registration.clone_from(&registered.registration);
        first.roles = roles.iter().cloned().collect();
        "worker --check".clone_into(&mut first.name);
        for address in [agent.address.as_str()].into_iter().chain(client.endpoints()) {
            match timeout(ATTACH_TIMEOUT, Link::open(client, address, &first)).await.context("it did not answer") {
                Ok(Ok(link)) => return Ok(link),
                Ok(Err(error)) | Err(error) => problem = format!("cannot attach to agent `{}`: {error:#}", agent.name),
            }
        }
    }
    Err(problem)
}

impl Link {
    async fn open(client: &Client, address: &str, first: &Attach) -> Result<Self> {
        let (input, output) = tokio::io::split(client.open(address).await?);
        let mut agent = Pipe::for_agent(input, output);
        agent.queue(&own(first));
        match agent.read().await?.header {
            Notice::Attached { connection, lease_ms } => Ok(Link { agent, secret: connection, lease_ms }),
            Notice::Close { message } => Err(anyhow!(message)),
            Notice::Renewed | Notice::ForWorker => Err(anyhow!("it does not accept attached workers")),
        }
    }

    async fn relay(&mut self, worker: &mut Pipe) -> Result<Infallible> {
        let mut renewals = interval(Duration::from_millis((self.lease_ms / RENEWALS_PER_LEASE).max(1)));
        let mut number = 0_u64;
        loop {
            tokio::select! {
                _ = renewals.tick(), if self.lease_ms > 0 => {
                    number += 1;
                    self.agent.queue(&own(json!({"type": "renew", "number": number})));
                }
                frame = worker.read::<Box<RawValue>>() => self.agent.queue(&frame?),
                frame = self.agent.read::<Box<RawValue>>() => pass(&frame?, worker)?,
            }
        }
    }
}

fn pass(frame: &Frame<Box<RawValue>>, worker: &mut Pipe) -> Result<()> {
    let is_own = frame.instance == InstanceId(0);
    match if is_own { serde_json::from_str(frame.header.get())? } else { Notice::ForWorker } {
        Notice::ForWorker => worker.queue(frame),
        Notice::Close { message } => bail!("the agent has ended the check: {message}"),
        Notice::Attached { .. } | Notice::Renewed => {}
    }
    Ok(())
}

fn own<H>(header: H) -> Frame<H> {
    Frame { instance: InstanceId(0), header, body: Bytes::new() }
}
