//! A fake agent.

use std::time::Duration;

use rekindle_node::NodeConfig;
use rekindle_proto::v1::agent_message::Kind as Say;
use rekindle_proto::v1::agents_client::AgentsClient;
use rekindle_proto::v1::node_message::Kind as Heard;
use rekindle_proto::{payload, v1};
use rekindle_rpc::find_leader;
use rekindle_statemachine::command::{Command, Reply};
use rekindle_statemachine::effect::Order;
use rekindle_statemachine::features::Level;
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

    pub(crate) async fn report(&self, id: u8, command: &Command) {
        let command = payload::encode_command(command);
        self.say(Say::Command(v1::AgentCommand { request_id: vec![id; 16], command })).await;
    }

    pub(crate) async fn hear(&mut self) -> Result<Option<Heard>, Status> {
        let next = tokio::time::timeout(TEST_TIMEOUT, self.hear.message()).await.expect("a message in time");
        Ok(next?.map(|message| message.kind.expect("a kind")))
    }

    /// Renews its lease and ignores all directives, until the stream ends.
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

    /// Expects a request for worker logs, and replies with `processes`.
    pub(crate) async fn tells(&mut self, processes: Vec<v1::ProcessLog>) -> v1::AskLogs {
        match self.hear().await {
            Ok(Some(Heard::AskLogs(asked))) => {
                self.say(Say::Logs(v1::Logs { number: asked.number, processes })).await;
                asked
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn granted(&mut self) -> v1::Granted {
        match self.hear().await {
            Ok(Some(Heard::Granted(granted))) => granted,
            other => panic!("{other:?}"),
        }
    }

    /// Expects a request for its roles' status, and does not reply.
    pub(crate) async fn asked(&mut self) -> v1::Describe {
        match self.hear().await {
            Ok(Some(Heard::Describe(asked))) => asked,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn order(&mut self) -> Order {
        match self.hear().await {
            Ok(Some(Heard::Order(order))) => payload::decode_order(&order).expect("an order"),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn reply(&mut self) -> (Vec<u8>, Reply) {
        match self.hear().await {
            Ok(Some(Heard::Reply(reply))) => (reply.request_id, payload::decode_reply(&reply.reply).expect("a reply")),
            other => panic!("{other:?}"),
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
