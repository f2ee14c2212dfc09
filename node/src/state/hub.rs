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

use self::requests::Questions;

/// Messages on their way to one agent.
const QUEUE: usize = 1024;
/// Bytes of an order in one message. Agents take 64 MiB, and those of earlier releases no pieces.
const PIECE: usize = 60 << 20;
/// Renewals that it has not taken.
const GRANTS: usize = 8;

/// What comes out at an agent's stream; nothing comes after an error.
pub(crate) type Message = Result<v1::NodeMessage, Status>;

/// What is on its way to an agent.
pub(crate) enum Parcel {
    /// One that stood when it attached.
    Order(Box<Order>),
    /// Its order for this session is another one than before.
    Changed(SessionId),
    Other(v1::node_message::Kind),
    Error(Status),
}

/// What an agent hears of a session in which its order has changed.
pub(crate) enum News {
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
    attached: Mutex<HashMap<AgentId, Outlet>>,
    described: Questions<Vec<v1::RoleNow>>,
    read: Questions<Vec<v1::ProcessLog>>,
}

/// An agent that is asked says at once how its roles are getting on, or is too busy to.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// What workers said comes from a disk. Shorter than clients wait for a node.
const LOG_READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The node's end of an agent's stream.
#[derive(Clone)]
pub(crate) struct Outlet {
    instance: AgentInstance,
    queue: mpsc::Sender<Parcel>,
    changed: Changed,
    grants: mpsc::Sender<v1::Granted>,
    /// Held by who waits for a piece of a log.
    reading: Arc<Semaphore>,
    /// Ends the stream after what is queued.
    over: CancellationToken,
}

impl Hub {
    /// Makes this the agent's stream.
    pub(crate) fn attach(&self, agent: &AgentId, outlet: &Outlet) {
        if let Some(older) = self.attached().insert(agent.clone(), outlet.clone()) {
            older.over.cancel();
        }
    }

    /// Forgets the agent's stream, if it is still this one.
    pub(crate) fn detach(&self, agent: &AgentId, outlet: &Outlet) {
        let mut attached = self.attached();
        if attached.get(agent).is_some_and(|current| current.queue.same_channel(&outlet.queue)) {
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
                    if let Some(outlet) = attached.get(&agent) {
                        outlet.order(session);
                    }
                }
                Effect::Dismiss { agent, instance, superseded_by } => {
                    let outlet = attached.get(&agent).filter(|outlet| outlet.instance == instance);
                    if let Some(outlet) = outlet {
                        outlet.dismiss(superseded_by.as_ref());
                        attached.remove(&agent);
                    }
                }
                Effect::Assign { agent, duty } => {
                    if let Some(outlet) = attached.get(&agent) {
                        outlet.assign(duty);
                    }
                }
            }
        }
    }

    /// Asks an agent how the roles of a session are getting on. `None` if it does not answer in time.
    pub(crate) async fn ask(&self, agent: &AgentId, describe: v1::Describe) -> Option<Vec<v1::RoleNow>> {
        let outlet = self.attached().get(agent).cloned()?;
        let ask = |number| outlet.say(v1::node_message::Kind::Describe(v1::Describe { number, ..describe }));
        self.described.ask(DESCRIBE_TIMEOUT, ask).await
    }

    /// An agent answers.
    pub(crate) fn answered(&self, description: v1::Description) {
        self.described.answered(description.number, description.roles);
    }

    /// Asks an agent what workers said. `None` if it does not answer in time.
    pub(crate) async fn read_logs(&self, agent: &AgentId, asked: v1::AskLogs) -> Option<Vec<v1::ProcessLog>> {
        let outlet = self.attached().get(agent).cloned()?;
        let read = async {
            let _alone = outlet.reading.acquire().await.ok()?;
            let ask = |number| outlet.say(v1::node_message::Kind::AskLogs(v1::AskLogs { number, ..asked }));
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
        for (_, outlet) in self.attached().drain() {
            outlet.refuse(RequestError::NotLeader { leader: None });
        }
    }

    fn attached(&self) -> MutexGuard<'_, HashMap<AgentId, Outlet>> {
        self.attached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a stream whose lease is over ends with.
pub(crate) fn dismissal(superseded_by: Option<&Agent>) -> v1::Dismissed {
    let reason = if superseded_by.is_some() { "another run of this agent took over" } else { "the lease expired" };
    let successor = |agent: &Agent| v1::Successor { instance: agent.instance.0, address: agent.address.clone() };
    v1::Dismissed { reason: reason.to_owned(), superseded_by: superseded_by.map(successor), disk_is_older: false }
}

/// Where what is put into an [`Outlet`] comes out.
pub(crate) struct Inlet {
    parcels: mpsc::Receiver<Parcel>,
    changed: Changed,
    grants: mpsc::Receiver<v1::Granted>,
}

impl Inlet {
    /// All of it after `first`, but for renewals of the lease, which come at once. `news` is what there is to say of a session now.
    pub(crate) fn after(
        self,
        first: impl Stream<Item = Parcel> + Send + 'static,
        news: impl Fn(&SessionId) -> News + Send + 'static,
    ) -> BoxStream<'static, Message> {
        let Inlet { parcels, changed, grants } = self;
        let grants = ReceiverStream::new(grants).map(|granted| Ok(message(v1::node_message::Kind::Granted(granted))));
        let others = first.chain(ReceiverStream::new(parcels)).flat_map(move |parcel| {
            stream::iter(match parcel {
                Parcel::Order(order) => in_pieces(&order, PIECE),
                Parcel::Changed(session) => {
                    // First: if it changes once more from here on, that is sent, too.
                    lock(&changed).remove(&session);
                    match news(&session) {
                        News::Order(order) => in_pieces(&order, PIECE),
                        News::Nothing => Vec::new(),
                        // An agent that attaches again hears which sessions stand, so that the others are over.
                        News::Forgotten => {
                            vec![Err(Status::unavailable(
                                "a session was deleted before it was stopped on this agent: attach again",
                            ))]
                        }
                    }
                }
                Parcel::Other(kind) => vec![Ok(message(kind))],
                Parcel::Error(status) => vec![Err(status)],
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

impl Outlet {
    /// An outlet, and where what is put into it comes out.
    pub(crate) fn new(instance: AgentInstance) -> (Self, Inlet) {
        let ((queue, parcels), (grants, granted)) = (mpsc::channel(QUEUE), mpsc::channel(GRANTS));
        let (reading, over) = (Arc::new(Semaphore::new(1)), CancellationToken::new());
        let changed = Changed::default();
        let inlet = Inlet { parcels, changed: Arc::clone(&changed), grants: granted };
        (Outlet { instance, queue, changed, grants, reading, over }, inlet)
    }

    /// The lease runs on.
    pub(crate) fn grant(&self, granted: v1::Granted) {
        // Whoever takes none has others to take.
        let _ = self.grants.try_send(granted);
    }

    /// The agent's order for a session is another one. One that it has not taken yet is not sent any more.
    fn order(&self, session: SessionId) {
        if lock(&self.changed).insert(session.clone()) {
            self.push(Parcel::Changed(session));
        }
    }

    /// Queues a message.
    pub(crate) fn say(&self, kind: v1::node_message::Kind) {
        self.push(Parcel::Other(kind));
    }

    /// Says whether roles are to leave the agent.
    pub(crate) fn assign(&self, duty: Duty) {
        self.say(v1::node_message::Kind::Assignment(v1::Assignment { draining: duty == Duty::Draining }));
    }

    /// Says that the lease is over, or has gone to another run of the agent, and ends the stream.
    pub(crate) fn dismiss(&self, superseded_by: Option<&Agent>) {
        self.say(v1::node_message::Kind::Dismissed(dismissal(superseded_by)));
        self.over.cancel();
    }

    /// Ends the stream with an error.
    pub(crate) fn refuse(&self, error: RequestError) {
        // A stream with no room left ends all the same.
        let _ = self.queue.try_send(Parcel::Error(error.into()));
        self.over.cancel();
    }

    /// Queues without waiting: a stream with no room left is ended.
    fn push(&self, parcel: Parcel) {
        if self.queue.try_send(parcel).is_err() {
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
        let (outlet, inlet) = Outlet::new(AgentInstance(1));
        let revision = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let now = Arc::clone(&revision);
        let current = move |session: &SessionId| {
            let revision = now.load(std::sync::atomic::Ordering::SeqCst);
            match &*session.0 {
                "forgotten" => News::Forgotten,
                "left" => News::Nothing,
                _ => News::Order(Box::new(order(session, revision))),
            }
        };
        let mut messages = inlet.after(stream::empty(), current);
        let change = |session: &str, to| {
            revision.store(to, std::sync::atomic::Ordering::SeqCst);
            outlet.order(SessionId(session.to_owned()));
        };
        // More often than there is room for.
        (1..=2 * QUEUE as u64).for_each(|revision| change("s", revision));
        assert!(!outlet.over().is_cancelled());
        let next = messages.next().now_or_never().flatten().expect("an order");
        assert_eq!(heard([next]).revision, 2 * QUEUE as u64);
        assert!(messages.next().now_or_never().is_none(), "there was one order only");
        change("s", 9_999);
        assert_eq!(heard(messages.next().await).revision, 9_999);
        change("left", 1);
        change("forgotten", 1);
        messages.next().await.expect("a message").expect_err("it has to attach again");
    }
}
