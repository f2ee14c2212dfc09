//! A fake agent without workers: it holds a lease, and immediately acknowledges every restore directive.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rekindle_net::backoff::Backoff;
use rekindle_net::secret::Credential;
use rekindle_proto::v1::agent_message::Kind as Say;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::node_message::Kind as Heard;
use rekindle_proto::{payload, v1};
use rekindle_protocol::image::RoleId;
use rekindle_rpc::new_request_id;
use rekindle_statemachine::command::{AgentReport, Command};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{COMMIT_TIMEOUT, Cluster};

/// The same as a real agent's with the default lease duration.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const MAX_ORDER_BYTES: usize = 16 << 20;
/// Maximum number of queued outgoing messages.
const OUTBOX_CAPACITY: usize = 64;

/// Sessions that it runs, with their generations.
type Running = BTreeMap<SessionId, Generation>;

/// Disconnects without notice when dropped, so that its lease has to expire.
pub(super) struct FakeAgent {
    say: mpsc::Sender<v1::AgentMessage>,
    running: watch::Receiver<Running>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for FakeAgent {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl FakeAgent {
    /// Attaches to the leader, with retries, because the leader may still be busy with an earlier agent's sessions.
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
        let (say, hear) = timeout(COMMIT_TIMEOUT * 6, attached)
            .await
            .context("timed out waiting for a leader to accept the agent")?;
        let (tell, running) = watch::channel(Running::new());
        let renewing = tokio::spawn(renew(say.clone()));
        let listening = tokio::spawn(listen(name.to_owned(), say.clone(), hear, tell));
        Ok(FakeAgent { say, running, tasks: [renewing, listening] })
    }

    /// Whether its stream to the leader is still open.
    pub(super) fn is_attached(&self) -> bool {
        !self.tasks[1].is_finished()
    }

    /// Waits until it runs a session.
    pub(super) async fn runs(&self, session: &str) -> Result<Generation> {
        let session = SessionId(session.to_owned());
        let mut running = self.running.clone();
        let known = timeout(COMMIT_TIMEOUT, running.wait_for(|running| running.contains_key(&session))).await;
        let known = known.context("the session was not assigned to the agent")??;
        known.get(&session).copied().context("the session is no longer assigned to the agent")
    }

    /// Waits until at least `sessions` sessions are assigned to it.
    pub(super) async fn has_been_given(&self, sessions: usize) -> Result<()> {
        let mut running = self.running.clone();
        let given = timeout(COMMIT_TIMEOUT * 12, running.wait_for(|running| running.len() >= sessions)).await;
        given
            .with_context(|| format!("only {} of {sessions} sessions were assigned", self.running.borrow().len()))??;
        Ok(())
    }

    /// Stores the next checkpoint of role `A`, two events after the last.
    pub(super) async fn store(&self, session: &str, generation: Generation, count: u64, data: Vec<u8>) -> Result<()> {
        let command = Command::Report(AgentReport::StoreCheckpoint {
            session: SessionId(session.to_owned()),
            generation,
            role: RoleId(0),
            incarnation: Incarnation(1),
            after: count * 2,
            steps: vec![0, 0],
            raised: Some(Vec::new()),
            data: data.into(),
        });
        report(&self.say, &command).await
    }
}

async fn greet(site: &Cluster, name: &str) -> Result<(mpsc::Sender<v1::AgentMessage>, Streaming<v1::NodeMessage>)> {
    let leader = match site.client.find_leader().await {
        Ok(leader) => leader,
        Err(unfound) => bail!("{unfound:?}"),
    };
    let (say, said) = mpsc::channel(OUTBOX_CAPACITY);
    let hello = v1::Hello {
        agent: name.to_owned(),
        instance: 1,
        address: "127.0.0.1:1".to_owned(),
        held_instance: 0,
        token: name.as_bytes().to_vec(),
        highest_level: Level::HIGHEST.0,
        ..Default::default()
    };
    say.send(v1::AgentMessage { kind: Some(Say::Hello(hello)) }).await?;
    let mut client = AgentsClient::with_interceptor(leader.channel, Credential::new(Some(&site.secret)))
        .max_decoding_message_size(MAX_ORDER_BYTES);
    Ok((say, client.attach(ReceiverStream::new(said)).await?.into_inner()))
}

async fn renew(say: mpsc::Sender<v1::AgentMessage>) {
    for number in 1.. {
        sleep(RENEW_INTERVAL).await;
        if say
            .send(v1::AgentMessage { kind: Some(Say::Renew(v1::Renew { number, ..v1::Renew::default() })) })
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Handles the leader's directives until the stream ends.
async fn listen(
    name: String,
    say: mpsc::Sender<v1::AgentMessage>,
    mut hear: Streaming<v1::NodeMessage>,
    tell: watch::Sender<Running>,
) {
    while let Ok(Some(message)) = hear.message().await {
        let Some(Heard::Order(order)) = message.kind else { continue };
        let Ok(order) = payload::decode_order(&order) else { return };
        if obey(&name, &order, &say).await.is_err() {
            return;
        }
        tell.send_modify(|running| match order.goal {
            Goal::Run => drop(running.insert(order.session, order.generation)),
            Goal::End => drop(running.remove(&order.session)),
            Goal::Freeze { .. } | Goal::Restore(_) => {}
        });
    }
}

/// Acknowledges a restore directive for each of this agent's roles, without restoring anything.
async fn obey(name: &str, order: &Order, say: &mpsc::Sender<v1::AgentMessage>) -> Result<()> {
    let Goal::Restore(restore) = &order.goal else { return Ok(()) };
    for ((role, place), ordered) in (0u16..).map(RoleId).zip(&order.places).zip(&restore.roles) {
        if place.agent.0 == name {
            let command = Command::Report(AgentReport::AcknowledgeRestore {
                session: order.session.clone(),
                generation: order.generation,
                role,
                incarnation: ordered.incarnation,
                recovery: restore.recovery,
                revision: Some(order.revision),
            });
            report(say, &command).await?;
        }
    }
    Ok(())
}

async fn report(say: &mpsc::Sender<v1::AgentMessage>, command: &Command) -> Result<()> {
    let (request_id, command) = (new_request_id().0.to_vec(), payload::encode_command(command));
    say.send(v1::AgentMessage { kind: Some(Say::Command(v1::AgentCommand { request_id, command })) }).await?;
    Ok(())
}
