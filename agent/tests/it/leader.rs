//! A fake leader: it grants leases, and records the hellos of agents.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::Stream;
use rekindle_net::relaying;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::agent_message::Kind as AgentMessageKind;
use rekindle_proto::v1::agents_server::{Agents, AgentsServer};
use rekindle_proto::v1::node_message::Kind as NodeMessageKind;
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
    is_unreachable: AtomicBool,
    is_follower: AtomicBool,
    dead: CancellationToken,
    news: Notify,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    hellos: Vec<v1::Hello>,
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

    /// Sets whether new streams fail.
    pub(crate) fn cut_off(&self, is_unreachable: bool) {
        self.state.is_unreachable.store(is_unreachable, Ordering::SeqCst);
    }

    /// Accepts only the streams that may be relayed from now on.
    pub(crate) fn follow(&self) {
        self.state.is_follower.store(true, Ordering::SeqCst);
    }

    /// Simulates a crash: all streams break, and no new ones are accepted.
    pub(crate) fn die(&self) {
        self.state.dead.cancel();
        self.state.received.lock().unwrap().streams.clear();
    }

    pub(crate) async fn dismiss(&self, agent: &str) {
        let kind = Some(NodeMessageKind::Dismissed(v1::Dismissed {
            reason: "the test says so".to_owned(),
            superseded_by: None,
        }));
        self.say(agent, v1::NodeMessage { kind }).await;
    }

    pub(crate) async fn supersede(&self, agent: &str, address: &str) {
        let superseded_by = Some(v1::Successor { instance: 1, address: address.to_owned() });
        let kind = Some(NodeMessageKind::Dismissed(v1::Dismissed { reason: String::new(), superseded_by }));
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
        found.await.expect("a message in time")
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
        if self.0.dead.is_cancelled() || self.0.is_unreachable.load(Ordering::SeqCst) {
            return Err(Status::unavailable("the node is unreachable"));
        }
        if self.0.is_follower.load(Ordering::SeqCst) && relaying::is_marked(request.metadata().as_ref()) {
            return Err(Status::unavailable("the node is a follower"));
        }
        let (say, said) = mpsc::channel(256);
        let state = Arc::clone(&self.0);
        let mut messages = request.into_inner();
        tokio::spawn(async move {
            while let Some(Ok(Some(message))) = state.dead.run_until_cancelled(messages.message()).await {
                if state.refuses.load(Ordering::SeqCst) {
                    drop(say.send(Err(RequestError::invalid("the test says no").into())).await);
                }
                if let Some(answer) = state.hear(message, &say) {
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
    ) -> Option<NodeMessageKind> {
        let number = match message.kind.unwrap() {
            AgentMessageKind::Hello(hello) => {
                let mut received = self.received.lock().unwrap();
                received.streams.insert(hello.agent.clone(), say.clone());
                received.hellos.push(hello);
                0
            }
            AgentMessageKind::Renew(renew) => renew.number,
        };
        let granted =
            v1::Granted { number, ttl_ms: self.ttl_ms, node_id: self.node_id, cluster: vec![1; 16], ..<_>::default() };
        let grants = self.grants.load(Ordering::SeqCst) && !self.refuses.load(Ordering::SeqCst);
        grants.then_some(NodeMessageKind::Granted(granted))
    }
}
