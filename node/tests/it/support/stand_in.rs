//! A fake agent.

use std::collections::VecDeque;
use std::time::Duration;

use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::{Assignment, ToAgent, ToLeader};
use rekindle_model::ids::{AgentId, AgentInstance};
use rekindle_node::NodeConfig;
use rekindle_proto::v1::agent_message::Kind as Say;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::app_hosts_client::AppHostsClient;
use rekindle_proto::v1::node_message::Kind as Heard;
use rekindle_proto::{batches, v1};
use rekindle_rpc::find_leader;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::support::harness::{Cluster, TEST_TIMEOUT, wait_until};

/// Leases that outlast a test, because an [`Agent`] does not renew its lease by itself.
pub(crate) fn long_leases(config: NodeConfig) -> NodeConfig {
    NodeConfig { lease_ttl: Duration::from_hours(1), ..config }
}

/// The agent's end of a stream.
pub(crate) struct Agent {
    pub(crate) say: mpsc::Sender<v1::AgentMessage>,
    pub(crate) hear: Streaming<v1::NodeMessage>,
}

impl Agent {
    /// Attaches to the leader and returns once the lease is granted.
    pub(crate) async fn attach(cluster: &Cluster, instance: u64) -> (Self, v1::Granted) {
        wait_until("an agent to be attached", async || {
            let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
            let mut agent = Self::attach_to(leader.channel, instance).await.ok()?;
            match agent.hear().await {
                Ok(Some(Heard::Granted(granted))) => Some((agent, granted)),
                _ => None,
            }
        })
        .await
    }

    pub(crate) async fn attach_to(channel: tonic::transport::Channel, instance: u64) -> Result<Self, Status> {
        Self::greet(channel, west(instance)).await
    }

    pub(crate) async fn greet(channel: tonic::transport::Channel, hello: v1::Hello) -> Result<Self, Status> {
        let (say, words) = mpsc::channel(16);
        say.send(v1::AgentMessage { kind: Some(Say::Hello(hello)) }).await.expect("room");
        let hear = AgentsClient::new(channel).attach(ReceiverStream::new(words)).await?.into_inner();
        Ok(Agent { say, hear })
    }

    pub(crate) async fn say(&self, kind: Say) {
        self.say.send(v1::AgentMessage { kind: Some(kind) }).await.expect("the stream stands");
    }

    pub(crate) async fn hear(&mut self) -> Result<Option<Heard>, Status> {
        let next = tokio::time::timeout(TEST_TIMEOUT, self.hear.message()).await.expect("a message in time");
        Ok(next?.map(|message| message.kind.expect("a kind")))
    }

    /// Renews its lease, until the stream ends.
    pub(crate) async fn stand_by(mut self) {
        let mut renewing = tokio::time::interval(Duration::from_millis(500));
        loop {
            tokio::select! {
                _ = renewing.tick() => {
                    let renew = v1::Renew { number: 0, ..v1::Renew::default() };
                    if self.say.send(v1::AgentMessage { kind: Some(Say::Renew(renew)) }).await.is_err() {
                        return;
                    }
                }
                heard = self.hear.message() => if !matches!(heard, Ok(Some(_))) { return },
            }
        }
    }

    /// Expects a dismissal that names this successor, followed by the end of the stream.
    pub(crate) async fn is_superseded_by(&mut self, instance: u64) {
        let successor = v1::Successor { instance, address: west(instance).address };
        match self.hear().await {
            Ok(Some(Heard::Dismissed(dismissed))) => assert_eq!(dismissed.superseded_by, Some(successor)),
            other => panic!("{other:?}"),
        }
        assert_eq!(self.hear().await.expect("no error"), None);
    }

    pub(crate) async fn granted(&mut self) -> v1::Granted {
        match self.hear().await {
            Ok(Some(Heard::Granted(granted))) => granted,
            other => panic!("{other:?}"),
        }
    }
}

/// The stream on which agent `west` gets its sessions and reports about them.
pub(crate) struct Hosting {
    outgoing: mpsc::Sender<v1::BatchPiece>,
    incoming: Streaming<v1::BatchPiece>,
    assembler: batches::Assembler,
    unread: VecDeque<ToAgent>,
}

impl Hosting {
    /// Opens the stream at the leader. The instance must hold a lease.
    pub(crate) async fn open(cluster: &Cluster, instance: u64) -> Self {
        let host = Host { agent: AgentId("west".to_owned()), instance: AgentInstance(instance) };
        wait_until("a stream for sessions", async || {
            let leader = find_leader(&cluster.endpoints(), TEST_TIMEOUT).await.expect("a leader");
            let (outgoing, pieces) = mpsc::channel(16);
            for message in [ToLeader::Hello(host.clone()), ToLeader::Resources(None), ToLeader::Draining(false)] {
                outgoing.send(batches::split(&[message]).remove(0)).await.expect("free space");
            }
            let reply = AppHostsClient::new(leader.channel).host(ReceiverStream::new(pieces)).await.ok()?;
            let incoming = reply.into_inner();
            Some(Hosting { outgoing, incoming, assembler: batches::Assembler::default(), unread: VecDeque::new() })
        })
        .await
    }

    pub(crate) async fn send(&self, message: ToLeader) {
        for piece in batches::split(&[message]) {
            self.outgoing.send(piece).await.expect("the stream is open");
        }
    }

    /// The next directive, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<ToAgent> {
        while self.unread.is_empty() {
            let piece = tokio::time::timeout(TEST_TIMEOUT, self.incoming.message()).await.expect("a directive in time");
            let batch: Option<Vec<ToAgent>> = self.assembler.add(&piece.ok()??).expect("a valid batch");
            self.unread.extend(batch.into_iter().flatten());
        }
        self.unread.pop_front()
    }

    /// Skips to the next assignment.
    pub(crate) async fn assignment(&mut self) -> Box<Assignment> {
        loop {
            if let ToAgent::Assign(assignment) = self.next().await.expect("the stream is open") {
                return assignment;
            }
        }
    }

    /// Skips to the next answer to a report.
    pub(crate) async fn answer(&mut self) -> ToAgent {
        loop {
            let directive = self.next().await.expect("the stream is open");
            if matches!(directive, ToAgent::Acknowledge { .. } | ToAgent::Revoke { .. }) {
                return directive;
            }
        }
    }
}

/// The `Hello` of an agent of this build.
pub(crate) fn speaker() -> v1::Hello {
    v1::Hello { highest_level: Level::HIGHEST.0, ..v1::Hello::default() }
}

pub(crate) fn west(instance: u64) -> v1::Hello {
    let token = b"the folder of west".to_vec();
    v1::Hello { agent: "west".into(), instance, address: format!("127.0.0.1:{instance}"), token, ..speaker() }
}
