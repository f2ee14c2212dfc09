//! A fake leader: it grants leases, records what agents send, and sends the directives that a test gives it.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::Stream;
use rekindle_proto::payload::{decode_command, encode_order, encode_reply};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as AgentMessageKind;
use rekindle_proto::v1::agents_server::{Agents, AgentsServer};
use rekindle_proto::v1::node_message::Kind as NodeMessageKind;
use rekindle_statemachine::command::{AgentReport, Command, Rejection, Reply};
use rekindle_statemachine::effect::Order;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// How long a test waits for an expected event.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) struct Leader {
    pub(crate) address: String,
    state: Arc<State>,
    server: tokio::task::JoinHandle<()>,
}

#[derive(Default)]
struct State {
    node_id: u64,
    ttl_ms: u64,
    grants: AtomicBool,
    refuses: AtomicBool,
    replies: AtomicBool,
    rejects: AtomicBool,
    dead: CancellationToken,
    news: Notify,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    hellos: Vec<v1::Hello>,
    commands: Vec<(Vec<u8>, AgentReport)>,
    /// The directives that an agent receives when it attaches.
    standing: Vec<Order>,
    streams: HashMap<String, mpsc::Sender<Result<v1::NodeMessage, Status>>>,
}

impl Leader {
    pub(crate) async fn start(node_id: u64, ttl: Duration) -> Self {
        let listener = tokio::net::TcpListener::bind(rekindle_testkit::reserve_address()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state = Arc::new(State {
            node_id,
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap(),
            grants: AtomicBool::new(true),
            replies: AtomicBool::new(true),
            ..State::default()
        });
        let service = AgentsServer::new(Service(Arc::clone(&state)));
        let server = tonic::transport::Server::builder().add_service(service);
        let serving = server.serve_with_incoming(TcpIncoming::from(listener));
        let server = tokio::spawn(async move { drop(serving.await) });
        Leader { address, state, server }
    }

    /// Sets whether hellos and renewals are answered.
    pub(crate) fn grant(&self, grants: bool) {
        self.state.grants.store(grants, Ordering::SeqCst);
    }

    /// Sets whether hellos are rejected with a non-retryable error.
    pub(crate) fn refuse(&self, refuses: bool) {
        self.state.refuses.store(refuses, Ordering::SeqCst);
    }

    /// Sets whether commands are answered.
    pub(crate) fn reply(&self, replies: bool) {
        self.state.replies.store(replies, Ordering::SeqCst);
    }

    /// Sets whether commands are rejected.
    pub(crate) fn reject(&self, rejects: bool) {
        self.state.rejects.store(rejects, Ordering::SeqCst);
    }

    /// Simulates a crash: all streams break, and no new ones are accepted.
    pub(crate) fn die(&self) {
        self.state.dead.cancel();
        self.state.received.lock().unwrap().streams.clear();
    }

    /// Sends a directive once the agent is attached. It is split into chunks, as large directives are.
    pub(crate) async fn order(&self, agent: &str, order: &Order) {
        let mut whole = encode_order(order);
        let mut begin = std::mem::take(&mut whole.order);
        let order = begin.split_off(begin.len() / 2);
        for kind in [
            NodeMessageKind::Begun(v1::BegunOrder { order: begin }),
            NodeMessageKind::Order(v1::AgentOrder { order, ..whole }),
        ] {
            self.say(agent, v1::NodeMessage { kind: Some(kind) }).await;
        }
    }

    /// Sets the directives that agents receive when they attach.
    pub(crate) fn stand(&self, orders: Vec<Order>) {
        self.state.received.lock().unwrap().standing = orders;
    }

    pub(crate) async fn dismiss(&self, agent: &str) {
        let kind = Some(NodeMessageKind::Dismissed(v1::Dismissed {
            reason: "the test says so".to_owned(),
            superseded_by: None,
            disk_is_older: false,
        }));
        self.say(agent, v1::NodeMessage { kind }).await;
    }

    pub(crate) async fn supersede(&self, agent: &str, address: &str) {
        let superseded_by = Some(v1::Successor { instance: 1, address: address.to_owned() });
        let kind = Some(NodeMessageKind::Dismissed(v1::Dismissed {
            reason: String::new(),
            superseded_by,
            disk_is_older: false,
        }));
        self.say(agent, v1::NodeMessage { kind }).await;
    }

    /// The number of hellos from an agent.
    pub(crate) fn hellos(&self, agent: &str) -> usize {
        self.state.received.lock().unwrap().hellos.iter().filter(|hello| hello.agent == agent).count()
    }

    async fn say(&self, agent: &str, message: v1::NodeMessage) {
        let stream = self.wait(|received| received.streams.get(agent).cloned()).await;
        stream.send(Ok(message)).await.unwrap();
    }

    /// The `number`th hello of an agent, from 0.
    pub(crate) async fn hello(&self, agent: &str, number: usize) -> v1::Hello {
        self.wait(|received| received.hellos.iter().filter(|hello| hello.agent == agent).nth(number).cloned()).await
    }

    /// Takes the first command that `wanted` accepts, with its request id.
    pub(crate) async fn command<T>(&self, wanted: impl Fn(&AgentReport) -> Option<T>) -> (Vec<u8>, T) {
        self.wait(|received| {
            let (at, found) =
                received.commands.iter().enumerate().find_map(|(at, (_, command))| Some((at, wanted(command)?)))?;
            Some((received.commands.remove(at).0, found))
        })
        .await
    }

    /// Commands that the test has not consumed.
    pub(crate) fn untaken(&self) -> Vec<AgentReport> {
        self.state.received.lock().unwrap().commands.iter().map(|(_, command)| command.clone()).collect()
    }

    async fn wait<T>(&self, mut look: impl FnMut(&mut Received) -> Option<T>) -> T {
        let found = tokio::time::timeout(TEST_TIMEOUT, async {
            loop {
                let news = self.state.news.notified();
                if let Some(found) = look(&mut self.state.received.lock().unwrap()) {
                    return found;
                }
                news.await;
            }
        });
        found.await.unwrap_or_else(|_| panic!("it does not happen; heard {:#?}", self.untaken()))
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.server.abort();
    }
}

struct Service(Arc<State>);

impl Agents for Service {
    type AttachStream = Pin<Box<dyn Stream<Item = Result<v1::NodeMessage, Status>> + Send>>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        if self.0.dead.is_cancelled() {
            return Err(Status::unavailable("nobody is here"));
        }
        let (say, said) = mpsc::channel(256);
        let state = Arc::clone(&self.0);
        let mut messages = request.into_inner();
        tokio::spawn(async move {
            while let Some(Ok(Some(message))) = state.dead.run_until_cancelled(messages.message()).await {
                if state.refuses.load(Ordering::SeqCst) {
                    drop(say.send(Err(RequestError::invalid("the test says no").into())).await);
                }
                for answer in state.hear(message, &say) {
                    drop(say.send(Ok(v1::NodeMessage { kind: Some(answer) })).await);
                }
                state.news.notify_waiters();
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(said))))
    }
}

impl State {
    fn hear(
        &self,
        message: v1::AgentMessage,
        say: &mpsc::Sender<Result<v1::NodeMessage, Status>>,
    ) -> Vec<NodeMessageKind> {
        let mut received = self.received.lock().unwrap();
        let outstanding = u32::try_from(received.standing.len()).unwrap();
        let granted = |number| {
            NodeMessageKind::Granted(v1::Granted {
                number,
                ttl_ms: self.ttl_ms,
                node_id: self.node_id,
                outstanding,
                settled: true,
                forgotten: Vec::new(),
                cluster: vec![1; 16],
                members: Vec::new(),
                agent_keys: Vec::new(),
            })
        };
        match message.kind.unwrap() {
            AgentMessageKind::Hello(hello) => {
                received.streams.insert(hello.agent.clone(), say.clone());
                received.hellos.push(hello);
                if self.refuses.load(Ordering::SeqCst) {
                    return vec![];
                }
                let orders = received.standing.iter().map(|order| NodeMessageKind::Order(encode_order(order)));
                let answers = std::iter::once(granted(0)).chain(orders);
                if self.grants.load(Ordering::SeqCst) { answers.collect() } else { vec![] }
            }
            AgentMessageKind::Renew(renew) => {
                if self.grants.load(Ordering::SeqCst) {
                    vec![granted(renew.number)]
                } else {
                    vec![]
                }
            }
            AgentMessageKind::Description(_) | AgentMessageKind::Logs(_) => vec![],
            AgentMessageKind::Command(command) => {
                let Ok(Command::Report(report)) = decode_command(&command.command) else { panic!("not a report") };
                received.commands.push((command.request_id.clone(), report));
                let no = || Reply::Rejected(Rejection::Invalid("the test says so".into()));
                let rejects = self.rejects.load(Ordering::SeqCst);
                let reply = encode_reply(&if rejects { no() } else { Reply::Done });
                let answers = self.replies.load(Ordering::SeqCst);
                let answer = NodeMessageKind::Reply(v1::AgentReply { request_id: command.request_id, reply });
                if answers { vec![answer] } else { vec![] }
            }
        }
    }
}
