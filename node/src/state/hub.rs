//! Tracks the agents that are connected to this node, and queues the messages to each. A node that does not lead has none.
//!
//! Invariants
//! * each agent has one stream: a new one replaces and closes the old one;
//! * a stream whose queue overflows is closed, and the agent learns its lease and its duty again when it reattaches.

use std::collections::HashMap;
use std::sync::Mutex;

use futures::StreamExt;
use futures::stream::BoxStream;
use rekindle_model::cluster::agents::Agent;
use rekindle_model::cluster::leases::{Duty, LeaseEffect};
use rekindle_model::ids::{AgentId, AgentInstance};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::node_message::Kind;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::runtime::lock;

/// Messages queued for one agent.
const QUEUE_CAPACITY: usize = 64;

/// An item of an agent's stream. An error is the last item.
pub(crate) type Message = Result<v1::NodeMessage, Status>;

/// Every attached agent.
#[derive(Default)]
pub(crate) struct Hub {
    attached: Mutex<HashMap<AgentId, AgentSender>>,
}

/// The sending end of the queue to an agent.
#[derive(Clone)]
pub(crate) struct AgentSender {
    instance: AgentInstance,
    queue: mpsc::Sender<Message>,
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
    pub(crate) fn deliver(&self, effects: Vec<LeaseEffect>) {
        if effects.is_empty() {
            return;
        }
        let mut attached = lock(&self.attached);
        for effect in effects {
            match effect {
                LeaseEffect::Dismiss { agent, instance, superseded_by } => {
                    let sender = attached.get(&agent).filter(|sender| sender.instance == instance);
                    if let Some(sender) = sender {
                        sender.dismiss(superseded_by.as_ref());
                        attached.remove(&agent);
                    }
                }
                LeaseEffect::Assign { agent, duty } => {
                    if let Some(sender) = attached.get(&agent) {
                        sender.assign(duty);
                    }
                }
            }
        }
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
    v1::Dismissed { reason: reason.to_owned(), superseded_by: superseded_by.map(successor) }
}

impl AgentSender {
    /// Creates the sender and the stream of one agent.
    pub(crate) fn new(instance: AgentInstance) -> (Self, BoxStream<'static, Message>) {
        let (queue, messages) = mpsc::channel(QUEUE_CAPACITY);
        (AgentSender { instance, queue, over: CancellationToken::new() }, ReceiverStream::new(messages).boxed())
    }

    /// Queues a lease grant.
    pub(crate) fn grant(&self, granted: v1::Granted) {
        self.push(Kind::Granted(granted));
    }

    /// Tells the agent whether it is being drained.
    pub(crate) fn assign(&self, duty: Duty) {
        self.push(Kind::Assignment(v1::Assignment { draining: duty == Duty::Draining }));
    }

    /// Tells the agent that its lease expired or passed to another instance, and closes the stream.
    fn dismiss(&self, superseded_by: Option<&Agent>) {
        self.push(Kind::Dismissed(dismissal(superseded_by)));
        self.over.cancel();
    }

    /// Ends the stream with an error.
    pub(crate) fn refuse(&self, error: RequestError) {
        // The stream is closed even if its queue is full.
        let _ = self.queue.try_send(Err(error.into()));
        self.over.cancel();
    }

    /// Queues without waiting, and closes the stream if the queue is full.
    fn push(&self, kind: Kind) {
        if self.queue.try_send(Ok(v1::NodeMessage { kind: Some(kind) })).is_err() {
            self.over.cancel();
        }
    }

    /// Cancelled when the stream should close.
    pub(crate) fn over(&self) -> &CancellationToken {
        &self.over
    }
}
