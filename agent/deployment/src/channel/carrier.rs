//! Streams to other agents: one for each agent, shared by all sessions.
//!
//! A carrier keeps nothing: messages stay in their outboxes until they are answered, and what was under way when a
//! connection broke goes again on the next one. Each connection has a number of its own, the [`Route`]. Sessions put messages
//! into the connection themselves: each task that a message passes on its way makes it later.
//!
//! Invariant: a carrier never waits for a session while a session waits for it: sessions put messages in without
//! waiting, and carriers wait for sessions only to hand them answers.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use rekindle_deployment_core::{LOCAL, Route};
use rekindle_net::backoff::Backoff;
use rekindle_net::log_throttle::LogThrottle;
use rekindle_net::transport::Dialer;
use rekindle_proto::v1;
use rekindle_proto::v1::channels_client::ChannelsClient;
use rekindle_statemachine::ids::{Generation, SessionId, SessionKey};
use rekindle_statemachine::limits::LINE_BYTES;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};

use super::mac::MacKey;
use crate::inbox::Input;

/// Messages that a connection has accepted and not sent yet.
const SEND_QUEUE_CAPACITY: usize = 1024;
const MAX_ACK_BATCH: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// The longest line that a session may allow, plus the envelope's overhead.
pub const MAX_MESSAGE_BYTES: usize = LINE_BYTES + (64 << 10);

/// All carriers of this agent.
#[derive(Clone, Debug)]
pub struct Carriers {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    carriers: Mutex<HashMap<String, Entry>>,
    dialer: Dialer,
    routes: AtomicU64,
    log_throttle: LogThrottle,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A connection's number and its sending half.
type Connection = (Route, mpsc::Sender<v1::Envelope>);

/// The established connection, if there is one.
#[derive(Clone, Debug, Default)]
struct CurrentConnection(Arc<Mutex<Option<Connection>>>);

impl CurrentConnection {
    fn get(&self) -> Option<Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, connection: Option<Connection>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = connection;
    }
}

#[derive(Debug)]
struct Entry {
    current: CurrentConnection,
    sessions: HashMap<SessionKey, AttachedSession>,
    stop: CancellationToken,
}

/// A session that sends messages over a carrier.
#[derive(Clone, Debug)]
struct AttachedSession {
    inputs: mpsc::Sender<Input>,
    mac_key: MacKey,
}

/// A session's handle to the carrier for one address.
#[derive(Debug)]
pub(crate) struct CarrierHandle {
    address: String,
    session: SessionKey,
    mac_key: MacKey,
    current: CurrentConnection,
    carriers: Carriers,
}

impl Carriers {
    pub fn new(dialer: Dialer, tasks: TaskTracker, stop: CancellationToken) -> Self {
        let shared = Shared {
            carriers: Mutex::default(),
            dialer,
            routes: AtomicU64::new(LOCAL + 1),
            log_throttle: LogThrottle::default(),
            tasks,
            stop,
        };
        Carriers { shared: Arc::new(shared) }
    }

    /// The way of a session to an agent. The session gets answers, and hears of each new connection.
    pub(crate) fn attach(
        &self,
        address: &str,
        session: &SessionKey,
        mac_key: MacKey,
        inputs: mpsc::Sender<Input>,
    ) -> CarrierHandle {
        let mut carriers = self.carriers();
        let entry = carriers.entry(address.to_owned()).or_insert_with(|| self.open(address));
        entry.sessions.insert(session.clone(), AttachedSession { inputs, mac_key });
        CarrierHandle {
            address: address.to_owned(),
            session: session.clone(),
            mac_key,
            current: entry.current.clone(),
            carriers: self.clone(),
        }
    }

    fn open(&self, address: &str) -> Entry {
        let (current, stop) = (CurrentConnection::default(), self.shared.stop.child_token());
        let carrier = Carrier { address: address.to_owned(), carriers: self.clone(), current: current.clone() };
        let stopped = stop.clone();
        self.shared.tasks.spawn(async move { stopped.run_until_cancelled(carrier.run()).await });
        Entry { current, sessions: HashMap::new(), stop }
    }

    /// How this agent comes to others.
    pub(crate) fn dialer(&self) -> Dialer {
        self.shared.dialer.clone()
    }

    fn detach(&self, address: &str, session: &SessionKey) {
        let mut carriers = self.carriers();
        let Some(entry) = carriers.get_mut(address) else { return };
        entry.sessions.remove(session);
        if entry.sessions.is_empty() {
            entry.stop.cancel();
            carriers.remove(address);
        }
    }

    fn sessions_at(&self, address: &str) -> Vec<AttachedSession> {
        self.carriers().get(address).map(|entry| entry.sessions.values().cloned().collect()).unwrap_or_default()
    }

    fn session_at(&self, address: &str, session: &SessionKey) -> Option<AttachedSession> {
        self.carriers().get(address)?.sessions.get(session).cloned()
    }

    fn carriers(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.shared.carriers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CarrierHandle {
    /// The current connection.
    pub(crate) fn route(&self) -> Option<Route> {
        self.current.get().map(|(route, _)| route)
    }

    /// Puts a message on its way over connection `route`; `false` if there is no room now.
    pub(crate) fn transmit(&self, route: Route, mut envelope: v1::Envelope) -> bool {
        let Some((_, stream)) = self.current.get().filter(|(current, _)| *current == route) else { return true };
        match stream.try_reserve() {
            Ok(place) => {
                self.mac_key.sign(&mut envelope);
                place.send(envelope);
                true
            }
            // Lost on the way, as with a connection that is gone: it goes again on the next one.
            Err(TrySendError::Closed(())) => true,
            Err(TrySendError::Full(())) => false,
        }
    }
}

impl Drop for CarrierHandle {
    fn drop(&mut self) {
        self.carriers.detach(&self.address, &self.session);
    }
}

struct Carrier {
    address: String,
    carriers: Carriers,
    current: CurrentConnection,
}

impl Carrier {
    async fn run(self) {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            match self.connect().await {
                Ok((stream, answers)) => {
                    // A connection that breaks before anything was answered is no success.
                    if self.carry(stream, answers).await {
                        backoff.reset();
                    }
                    self.current.set(None);
                    for session in self.carriers.sessions_at(&self.address) {
                        drop(session.inputs.send(Input::Disconnected { address: self.address.clone() }).await);
                    }
                }
                Err(error) => tracing::debug!(address = self.address, %error, "cannot connect to another agent"),
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    async fn connect(&self) -> Result<(mpsc::Sender<v1::Envelope>, Streaming<v1::Acknowledgement>), String> {
        let Dialer { transport, credential } = self.carriers.dialer();
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address))
            .map_err(|error| error.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let channel = transport.connect(&endpoint).await.map_err(|error| error.to_string())?;
        let (stream, sent) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let mut client = ChannelsClient::with_interceptor(channel, credential);
        let answers = tokio::time::timeout(CONNECT_TIMEOUT, client.carry(ReceiverStream::new(sent)))
            .await
            .map_err(|_| "no answer in time".to_owned())?
            .map_err(|status| status.message().to_owned())?;
        Ok((stream, answers.into_inner()))
    }

    /// Carries until the connection breaks; whether anything was answered.
    async fn carry(&self, stream: mpsc::Sender<v1::Envelope>, answers: Streaming<v1::Acknowledgement>) -> bool {
        let route = self.carriers.shared.routes.fetch_add(1, Ordering::Relaxed);
        self.current.set(Some((route, stream)));
        for session in self.carriers.sessions_at(&self.address) {
            // A session that has ended has nothing to carry.
            drop(session.inputs.send(Input::Connected { address: self.address.clone() }).await);
        }
        let mut answers = answers.ready_chunks(MAX_ACK_BATCH);
        let mut answered = false;
        while let Some(batch) = answers.next().await {
            answered |= batch.iter().any(Result::is_ok);
            if !self.dispatch_acks(batch).await {
                break;
            }
        }
        answered
    }

    /// Passes acknowledgements to their sessions. Returns `false` if the stream broke.
    async fn dispatch_acks(&self, batch: Vec<Result<v1::Acknowledgement, Status>>) -> bool {
        let mut of_session: BTreeMap<SessionKey, Vec<v1::Acknowledgement>> = BTreeMap::new();
        let mut alive = true;
        for answer in batch {
            match answer {
                Ok(answer) => {
                    let session = (SessionId(answer.session.clone()), Generation(answer.generation));
                    of_session.entry(session).or_default().push(answer);
                }
                Err(_) => alive = false,
            }
        }
        for (session_key, mut acknowledgements) in of_session {
            let Some(session) = self.carriers.session_at(&self.address, &session_key) else { continue };
            // That it does not know the session can only be said without the secret, and does no more than to make wait.
            let forged =
                acknowledgements.extract_if(.., |answer| !answer.unknown && !session.mac_key.verify(answer)).count();
            if forged > 0 {
                self.log_forged_acks(&session_key);
            }
            if !acknowledgements.is_empty() {
                drop(session.inputs.send(Input::Answers { acknowledgements }).await);
            }
        }
        alive
    }

    fn log_forged_acks(&self, (session, _): &SessionKey) {
        if self.carriers.shared.log_throttle.is_due("answer") {
            let address = &self.address;
            tracing::warn!(address, %session, "acknowledgements are ignored: their sender does not have the session's secret");
        }
    }
}
