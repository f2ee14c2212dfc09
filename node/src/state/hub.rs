//! The agents attached to this node, and the queues to them. Empty on a node that does not lead.
//!
//! Invariants
//! * each agent has one stream: a new one replaces and closes the old one;
//! * a stream whose queue overflows is closed, and the agent receives all outstanding directives when it reattaches;
//! * a directive is built from the current state when its stream is ready for it, so a slow agent never has
//!   session-sized data queued;
//! * lease grants overtake directives, which may be many and large;
//! * each agent has at most one log chunk in flight, so that its lease renewals do not queue behind them.

mod requests;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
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
use crate::runtime::lock;

/// Messages queued for one agent.
const QUEUE_CAPACITY: usize = 1024;
/// The most bytes of a directive in one message. Agents accept 64 MiB, and those of earlier releases cannot reassemble
/// pieces.
const PIECE_BYTES: usize = 60 << 20;
/// Lease renewals queued for one agent.
const GRANT_QUEUE_CAPACITY: usize = 8;

/// An item of an agent's stream. An error is the last item.
pub(crate) type Message = Result<v1::NodeMessage, Status>;

/// An item queued for an agent.
pub(crate) enum Outbound {
    /// A directive that was outstanding when the agent attached.
    Order(Box<Order>),
    /// The agent's directive for this session has changed.
    Changed(SessionId),
    Other(v1::node_message::Kind),
    Error(Status),
}

/// The update to send to an agent for a session whose directive has changed.
pub(crate) enum OrderUpdate {
    Order(Box<Order>),
    /// The agent no longer takes part in the session. That means its lease has ended, and the dismissal follows.
    Nothing,
    /// The session was deleted, along with the directive to stop it.
    Forgotten,
}

/// Sessions whose new directives have not been sent to the agent yet.
type Changed = Arc<Mutex<HashSet<SessionId>>>;

/// Every attached agent.
#[derive(Default)]
pub(crate) struct Hub {
    attached: Mutex<HashMap<AgentId, AgentSender>>,
    described: PendingRequests<Vec<v1::RoleNow>>,
    read: PendingRequests<Vec<v1::ProcessLog>>,
}

/// An agent describes its roles at once unless it is overloaded, so this is short.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Allows for reading worker logs from disk, yet is shorter than a client's timeout.
const LOG_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The sending end of the queue to an agent.
#[derive(Clone)]
pub(crate) struct AgentSender {
    instance: AgentInstance,
    queue: mpsc::Sender<Outbound>,
    changed: Changed,
    grants: mpsc::Sender<v1::Granted>,
    /// Held while a log chunk is requested.
    reading: Arc<Semaphore>,
    /// Ends the stream after what is queued.
    over: CancellationToken,
}

impl Hub {
    /// Makes this the agent's stream.
    pub(crate) fn attach(&self, agent: &AgentId, sender: &AgentSender) {
        if let Some(older) = lock(&self.attached).insert(agent.clone(), sender.clone()) {
            older.over.cancel();
        }
    }

    /// Removes the agent's stream, unless a newer one has replaced it.
    pub(crate) fn detach(&self, agent: &AgentId, sender: &AgentSender) {
        let mut attached = lock(&self.attached);
        if attached.get(agent).is_some_and(|current| current.queue.same_channel(&sender.queue)) {
            attached.remove(agent);
        }
    }

    /// Delivers effects to the attached agents.
    pub(crate) fn deliver(&self, effects: Vec<Effect>) {
        if effects.is_empty() {
            return;
        }
        let mut attached = lock(&self.attached);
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

    /// Asks an agent for the status of a session's roles. `None` if it does not respond in time.
    pub(crate) async fn ask(&self, agent: &AgentId, describe: v1::Describe) -> Option<Vec<v1::RoleNow>> {
        let sender = lock(&self.attached).get(agent).cloned()?;
        let ask = |number| sender.send_message(v1::node_message::Kind::Describe(v1::Describe { number, ..describe }));
        self.described.ask(DESCRIBE_TIMEOUT, ask).await
    }

    /// Completes a pending [`Hub::ask`].
    pub(crate) fn answered(&self, description: v1::Description) {
        self.described.answered(description.number, description.roles);
    }

    /// Reads worker logs from an agent. `None` if it does not respond in time.
    pub(crate) async fn read_logs(&self, agent: &AgentId, asked: v1::AskLogs) -> Option<Vec<v1::ProcessLog>> {
        let sender = lock(&self.attached).get(agent).cloned()?;
        let read = async {
            let _alone = sender.reading.acquire().await.ok()?;
            let ask = |number| sender.send_message(v1::node_message::Kind::AskLogs(v1::AskLogs { number, ..asked }));
            self.read.ask(LOG_READ_TIMEOUT, ask).await
        };
        timeout(LOG_READ_TIMEOUT, read).await.ok()?
    }

    /// Completes a pending [`Hub::read_logs`].
    pub(crate) fn read(&self, logs: v1::Logs) {
        self.read.answered(logs.number, logs.processes);
    }

    /// Every agent that is attached here.
    pub(crate) fn agents(&self) -> Vec<AgentId> {
        lock(&self.attached).keys().cloned().collect()
    }

    /// Closes every stream, so that the agents look for another leader.
    pub(crate) fn refuse_all(&self) {
        for (_, sender) in lock(&self.attached).drain() {
            sender.refuse(RequestError::NotLeader { leader: None });
        }
    }
}

/// The final message to an agent whose lease has ended.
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
    /// The agent's message stream: `first`, then the queued items. Lease grants overtake both. `order_update` builds a
    /// session's current directive when it is about to be sent.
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
                    // Clear the flag first, so that any later change is queued again.
                    lock(&changed).remove(&session);
                    match order_update(&session) {
                        OrderUpdate::Order(order) => in_pieces(&order, PIECE_BYTES),
                        OrderUpdate::Nothing => Vec::new(),
                        // On reattaching, the agent learns which sessions exist, and thus that this one has ended.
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

/// Splits a directive into messages with at most `most` bytes of it each.
fn in_pieces(order: &Order, most: usize) -> Vec<Message> {
    let mut whole = payload::encode_order(order);
    let order = std::mem::take(&mut whole.order);
    let last = order.len().saturating_sub(1) / most * most;
    let begin = order[..last].chunks(most).map(<[u8]>::to_vec);
    let begin = begin.map(|order| message(v1::node_message::Kind::Begun(v1::BegunOrder { order })));
    let end = v1::AgentOrder { order: order[last..].to_vec(), ..whole };
    begin.chain([message(v1::node_message::Kind::Order(end))]).map(Ok).collect()
}

impl AgentSender {
    /// Creates the sender and receiver for one agent's stream.
    pub(crate) fn new(instance: AgentInstance) -> (Self, AgentReceiver) {
        let ((queue, items), (grants, granted)) = (mpsc::channel(QUEUE_CAPACITY), mpsc::channel(GRANT_QUEUE_CAPACITY));
        let (reading, over) = (Arc::new(Semaphore::new(1)), CancellationToken::new());
        let changed = Changed::default();
        let receiver = AgentReceiver { items, changed: Arc::clone(&changed), grants: granted };
        (AgentSender { instance, queue, changed, grants, reading, over }, receiver)
    }

    /// Queues a lease grant.
    pub(crate) fn grant(&self, granted: v1::Granted) {
        // If the queue is full, the agent still has earlier grants to read.
        let _ = self.grants.try_send(granted);
    }

    /// Notes that the agent's directive for a session has changed. An unsent earlier one is superseded.
    fn order(&self, session: SessionId) {
        if lock(&self.changed).insert(session.clone()) {
            self.push(Outbound::Changed(session));
        }
    }

    /// Queues a message.
    pub(crate) fn send_message(&self, kind: v1::node_message::Kind) {
        self.push(Outbound::Other(kind));
    }

    /// Tells the agent whether it is being drained.
    pub(crate) fn assign(&self, duty: Duty) {
        self.send_message(v1::node_message::Kind::Assignment(v1::Assignment { draining: duty == Duty::Draining }));
    }

    /// Tells the agent that its lease expired or passed to another instance, and closes the stream.
    pub(crate) fn dismiss(&self, superseded_by: Option<&Agent>) {
        self.send_message(v1::node_message::Kind::Dismissed(dismissal(superseded_by)));
        self.over.cancel();
    }

    /// Ends the stream with an error.
    pub(crate) fn refuse(&self, error: RequestError) {
        // The stream is closed even if its queue is full.
        let _ = self.queue.try_send(Outbound::Error(error.into()));
        self.over.cancel();
    }

    /// Queues without waiting, and closes the stream if the queue is full.
    fn push(&self, item: Outbound) {
        if self.queue.try_send(item).is_err() {
            self.over.cancel();
        }
    }

    /// Cancelled when the stream should close.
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

    /// Reassembles a directive from its messages, as an agent does.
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
    fn a_long_directive_is_sent_in_pieces() {
        let order = order(&SessionId("s".repeat(50)), 1);
        let length = payload::encode_order(&order).order.len();
        for most in [1, 7, length - 1, length, length + 1] {
            let pieces = in_pieces(&order, most);
            assert_eq!(pieces.len(), length.div_ceil(most));
            assert_eq!(heard(pieces), order);
        }
    }

    #[tokio::test]
    async fn a_slow_agent_gets_only_the_latest_directive() {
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
        // More changes than the queue can hold.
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
