//! Agents that are attached to this node, and their way to them. Empty on a node that does not lead.
//!
//! Invariants
//! * one stream per agent: a newer one takes the place of an older one and ends it;
//! * a stream that does not take its orders in time is ended, and the agent gets all that stand when it comes back;
//! * an order is made when its stream takes it, of the state as it is then: however slow an agent is, nothing of the size of a
//!   session waits for it;
//! * the lease overtakes them: there may be many, and they may be long;
//! * one piece of a log at a time is on its way from an agent: its lease does not wait behind others.

mod requests;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{self, BoxStream, PollNext, select_with_strategy};
use futures::{Stream, StreamExt};
use rekindle_proto::status::RequestError;
use rekindle_proto::{payload, v1};
use rekindle_statemachine::agents::Agent;
use rekindle_statemachine::command::Duty;
use rekindle_statemachine::effect::{Effect, Order};
use rekindle_statemachine::ids::{AgentId, AgentInstance, SessionId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use self::requests::PendingRequests;

/// Messages queued for one agent.
const QUEUE_CAPACITY: usize = 1024;
/// Bytes of an order in one message. Agents take 64 MiB, and those of earlier releases no pieces.
const PIECE_BYTES: usize = 60 << 20;
/// Lease renewals queued for one agent.
const GRANT_QUEUE_CAPACITY: usize = 8;

/// What comes out at an agent's stream; nothing comes after an error.
pub(crate) type Message = Result<v1::NodeMessage, Status>;

/// An item queued for an agent.
pub(crate) enum Outbound {
    /// One that stood when it attached.
    Order(Box<Order>),
    /// Its order for this session is another one than before.
    Changed(SessionId),
    Other(v1::node_message::Kind),
    Error(Status),
}

/// What is sent to an agent for a session in which its order has changed.
pub(crate) enum OrderUpdate {
    Order(Box<Order>),
    /// It has no part in it any more. So its lease is over, which it hears next.
    Nothing,
    /// The session is not known any more, and with it the order to end it.
    Forgotten,
}

/// Sessions whose new orders an agent has not taken yet.
type Changed = Arc<Mutex<HashSet<SessionId>>>;

/// Every attached agent.
#[derive(Default)]
pub(crate) struct Hub {
    attached: Mutex<HashMap<AgentId, AgentSender>>,
    described: PendingRequests<Vec<v1::RoleNow>>,
    read: PendingRequests<Vec<v1::ProcessLog>>,
}

/// An agent that is asked says at once how its roles are getting on, or is too busy to.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// What workers said comes from a disk. Shorter than clients wait for a node.
const LOG_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The sending end of the queue to an agent.
#[derive(Clone)]
pub(crate) struct AgentSender {
    instance: AgentInstance,
    queue: mpsc::Sender<Outbound>,
    changed: Changed,
    grants: mpsc::Sender<v1::Granted>,
    /// Held by who waits for a piece of a log.
    reading: Arc<Semaphore>,
    /// Ends the stream after what is queued.
    over: CancellationToken,
}

impl Hub {
    /// Makes this the agent's stream.
    pub(crate) fn attach(&self, agent: &AgentId, sender: &AgentSender) {
        if let Some(older) = self.attached().insert(agent.clone(), sender.clone()) {
            older.over.cancel();
        }
    }

    /// Forgets the agent's stream, if it is still this one.
    pub(crate) fn detach(&self, agent: &AgentId, sender: &AgentSender) {
        let mut attached = self.attached();
        if attached.get(agent).is_some_and(|current| current.queue.same_channel(&sender.queue)) {
            attached.remove(agent);
        }
    }

    /// Passes effects on to those who are attached.
    pub(crate) fn deliver(&self, effects: Vec<Effect>) {
        if effects.is_empty() {
            return;
        }
        let mut attached = self.attached();
        for effect in effects {
            match effect {
                Effect::Send { agent, session } => {
                    if let Some(sender) = attached.get(&agent) {
                        sender.order(session);
                    }
                }
                Effect::Dismiss { agent, instance, superseded_by } => {
                    let sender = attached.get(&agent).filter(|sender| sender.instance == instance);
                    if let Some(sender) = sender {
                        sender.dismiss(superseded_by.as_ref());
                        attached.remove(&agent);
                    }
                }
                Effect::Assign { agent, duty } => {
                    if let Some(sender) = attached.get(&agent) {
                        sender.assign(duty);
                    }
                }
            }
        }
    }

    /// Asks an agent how the roles of a session are getting on. `None` if it does not answer in time.
    pub(crate) async fn ask(&self, agent: &AgentId, describe: v1::Describe) -> Option<Vec<v1::RoleNow>> {
        let sender = self.attached().get(agent).cloned()?;
        let ask = |number| sender.send_message(v1::node_message::Kind::Describe(v1::Describe { number, ..describe }));
        self.described.ask(DESCRIBE_TIMEOUT, ask).await
    }

    /// An agent answers.
    pub(crate) fn answered(&self, description: v1::Description) {
        self.described.answered(description.number, description.roles);
    }

    /// Asks an agent what workers said. `None` if it does not answer in time.
    pub(crate) async fn read_logs(&self, agent: &AgentId, asked: v1::AskLogs) -> Option<Vec<v1::ProcessLog>> {
        let sender = self.attached().get(agent).cloned()?;
        let read = async {
            let _alone = sender.reading.acquire().await.ok()?;
            let ask = |number| sender.send_message(v1::node_message::Kind::AskLogs(v1::AskLogs { number, ..asked }));
            self.read.ask(LOG_READ_TIMEOUT, ask).await
        };
        timeout(LOG_READ_TIMEOUT, read).await.ok()?
    }

    /// An agent answers.
    pub(crate) fn read(&self, logs: v1::Logs) {
        self.read.answered(logs.number, logs.processes);
    }

    /// Every agent that is attached here.
    pub(crate) fn agents(&self) -> Vec<AgentId> {
        self.attached().keys().cloned().collect()
    }

    /// Ends every stream: its agent looks for another leader.
    pub(crate) fn refuse_all(&self) {
        for (_, sender) in self.attached().drain() {
            sender.refuse(RequestError::NotLeader { leader: None });
        }
    }

    fn attached(&self) -> MutexGuard<'_, HashMap<AgentId, AgentSender>> {
        self.attached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a stream whose lease is over ends with.
pub(crate) fn dismissal(superseded_by: Option<&Agent>) -> v1::Dismissed {
    let reason = if superseded_by.is_some() { "another run of this agent took over" } else { "the lease expired" };
    let successor = |agent: &Agent| v1::Successor { instance: agent.instance.0, address: agent.address.clone() };
    v1::Dismissed { reason: reason.to_owned(), superseded_by: superseded_by.map(successor), disk_is_older: false }
}

/// The receiving end of an [`AgentSender`].
pub(crate) struct AgentReceiver {
    items: mpsc::Receiver<Outbound>,
    changed: Changed,
    grants: mpsc::Receiver<v1::Granted>,
}

impl AgentReceiver {
    /// All of it after `first`, but for renewals of the lease, which come at once. `order_update` is what there is to say of a session now.
    pub(crate) fn after(
        self,
        first: impl Stream<Item = Outbound> + Send + 'static,
        order_update: impl Fn(&SessionId) -> OrderUpdate + Send + 'static,
    ) -> BoxStream<'static, Message> {
        let AgentReceiver { items, changed, grants } = self;
        let grants = ReceiverStream::new(grants).map(|granted| Ok(message(v1::node_message::Kind::Granted(granted))));
        let others = first.chain(ReceiverStream::new(items)).flat_map(move |item| {
            stream::iter(match item {
                Outbound::Order(order) => in_pieces(&order, PIECE_BYTES),
                Outbound::Changed(session) => {
                    // First: if it changes once more from here on, that is sent, too.
                    lock(&changed).remove(&session);
                    match order_update(&session) {
                        OrderUpdate::Order(order) => in_pieces(&order, PIECE_BYTES),
                        OrderUpdate::Nothing => Vec::new(),
                        // An agent that attaches again hears which sessions stand, so that the others are over.
                        OrderUpdate::Forgotten => {
                            vec![Err(Status::unavailable(
                                "a session was deleted before it was stopped on this agent: attach again",
                            ))]
                        }
                    }
                }
                Outbound::Other(kind) => vec![Ok(message(kind))],
                Outbound::Error(status) => vec![Err(status)],
            })
        });
        select_with_strategy(grants, others, |(): &mut ()| PollNext::Left).boxed()
    }
}

fn message(kind: v1::node_message::Kind) -> v1::NodeMessage {
    v1::NodeMessage { kind: Some(kind) }
}

/// An order as messages that agents take, each of so many bytes at most.
fn in_pieces(order: &Order, most: usize) -> Vec<Message> {
    let mut whole = payload::encode_order(order);
    let order = std::mem::take(&mut whole.order);
    let last = order.len().saturating_sub(1) / most * most;
    let begin = order[..last].chunks(most).map(<[u8]>::to_vec);
    let begin = begin.map(|order| message(v1::node_message::Kind::Begun(v1::BegunOrder { order })));
    let end = v1::AgentOrder { order: order[last..].to_vec(), ..whole };
    begin.chain([message(v1::node_message::Kind::Order(end))]).map(Ok).collect()
}

fn lock(changed: &Changed) -> MutexGuard<'_, HashSet<SessionId>> {
    changed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AgentSender {
    /// An outlet, and where what is put into it comes out.
    pub(crate) fn new(instance: AgentInstance) -> (Self, AgentReceiver) {
        let ((queue, items), (grants, granted)) = (mpsc::channel(QUEUE_CAPACITY), mpsc::channel(GRANT_QUEUE_CAPACITY));
        let (reading, over) = (Arc::new(Semaphore::new(1)), CancellationToken::new());
        let changed = Changed::default();
        let receiver = AgentReceiver { items, changed: Arc::clone(&changed), grants: granted };
        (AgentSender { instance, queue, changed, grants, reading, over }, receiver)
    }

    /// The lease runs on.
    pub(crate) fn grant(&self, granted: v1::Granted) {
        // Whoever takes none has others to take.
        let _ = self.grants.try_send(granted);
    }

    /// The agent's order for a session is another one. One that it has not taken yet is not sent any more.
    fn order(&self, session: SessionId) {
        if lock(&self.changed).insert(session.clone()) {
            self.push(Outbound::Changed(session));
        }
    }

    /// Queues a message.
    pub(crate) fn send_message(&self, kind: v1::node_message::Kind) {
        self.push(Outbound::Other(kind));
    }

    /// Says whether roles are to leave the agent.
    pub(crate) fn assign(&self, duty: Duty) {
        self.send_message(v1::node_message::Kind::Assignment(v1::Assignment { draining: duty == Duty::Draining }));
    }

    /// Says that the lease is over, or has gone to another run of the agent, and ends the stream.
    pub(crate) fn dismiss(&self, superseded_by: Option<&Agent>) {
        self.send_message(v1::node_message::Kind::Dismissed(dismissal(superseded_by)));
        self.over.cancel();
    }

    /// Ends the stream with an error.
    pub(crate) fn refuse(&self, error: RequestError) {
        // A stream with no room left ends all the same.
        let _ = self.queue.try_send(Outbound::Error(error.into()));
        self.over.cancel();
    }

    /// Queues without waiting: a stream with no room left is ended.
    fn push(&self, item: Outbound) {
        if self.queue.try_send(item).is_err() {
            self.over.cancel();
        }
    }

    /// Whether the stream is to end.
    pub(crate) fn over(&self) -> &CancellationToken {
        &self.over
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use rekindle_statemachine::effect::Goal;
    use rekindle_statemachine::ids::{Epoch, Generation};

    use super::*;

    fn order(session: &SessionId, revision: u64) -> Order {
        Order {
            session: session.clone(),
            generation: Generation(7),
            epoch: Epoch(1),
            revision,
            places: Vec::new(),
            stable: Vec::new(),
            blobs: Vec::new(),
            save_at: std::collections::BTreeMap::new(),
            leaving: Vec::new(),
            outlived: Vec::new(),
            level: rekindle_statemachine::features::Level::FIRST,
            save_every: None,
            goal: Goal::Run,
        }
    }

    /// The order in messages, put together as agents do.
    fn heard(messages: impl IntoIterator<Item = Message>) -> Order {
        let mut bytes = Vec::new();
        for message in messages {
            match message.expect("a message").kind {
                Some(v1::node_message::Kind::Begun(begun)) => bytes.extend(begun.order),
                Some(v1::node_message::Kind::Order(order)) => bytes.extend(order.order),
                other => panic!("{other:?}"),
            }
        }
        payload::decode_order(&v1::AgentOrder { order: bytes, ..Default::default() }).expect("an order")
    }

    #[test]
    fn a_long_order_comes_in_pieces() {
        let order = order(&SessionId("s".repeat(50)), 1);
        let length = payload::encode_order(&order).order.len();
        for most in [1, 7, length - 1, length, length + 1] {
            let pieces = in_pieces(&order, most);
            assert_eq!(pieces.len(), length.div_ceil(most));
            assert_eq!(heard(pieces), order);
        }
    }

    #[tokio::test]
    async fn an_agent_that_is_slow_gets_the_last_order_only() {
        let (sender, receiver) = AgentSender::new(AgentInstance(1));
        let revision = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let now = Arc::clone(&revision);
        let current = move |session: &SessionId| {
            let revision = now.load(std::sync::atomic::Ordering::SeqCst);
            match &*session.0 {
                "forgotten" => OrderUpdate::Forgotten,
                "left" => OrderUpdate::Nothing,
                _ => OrderUpdate::Order(Box::new(order(session, revision))),
            }
        };
        let mut messages = receiver.after(stream::empty(), current);
        let change = |session: &str, to| {
            revision.store(to, std::sync::atomic::Ordering::SeqCst);
            sender.order(SessionId(session.to_owned()));
        };
        // More often than there is room for.
        (1..=2 * QUEUE_CAPACITY as u64).for_each(|revision| change("s", revision));
        assert!(!sender.over().is_cancelled());
        let next = messages.next().now_or_never().flatten().expect("an order");
        assert_eq!(heard([next]).revision, 2 * QUEUE_CAPACITY as u64);
        assert!(messages.next().now_or_never().is_none(), "there was one order only");
        change("s", 9_999);
        assert_eq!(heard(messages.next().await).revision, 9_999);
        change("left", 1);
        change("forgotten", 1);
        messages.next().await.expect("a message").expect_err("it has to attach again");
    }
}
