//! Matches messages to `receive` calls.
//!
//! A request cannot be withdrawn, so a dropped `receive` leaves its request, and later its message, to the next call.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;

use futures::channel::oneshot;

use super::matching::renames;
use crate::error::Error;
use crate::frames::{Delivery, Take};
use crate::payload::{Decode, Payload};

/// A message from another role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The role that sent it.
    pub sender: String,
    /// Its label in the protocol.
    pub label: String,
    /// Its encoded value.
    pub payload: Payload,
    /// The number of the item that it answers, from 1.
    pub(crate) item: Option<NonZeroUsize>,
    /// The receiver may now send to the sender.
    pub(crate) ready: bool,
    /// The sender's lane has ended.
    pub(crate) ended: bool,
    /// The lanes of the sender's family have ended.
    pub(crate) last: bool,
}

/// The `trainer` of `trainer[3]` or `trainer[*]`.
pub(crate) fn family_of(role: &str) -> &str {
    role.split_once('[').map_or(role, |(family, _)| family)
}

/// The 3 of `trainer[3]`.
pub(crate) fn index_of(role: &str) -> Option<usize> {
    role.split_once('[')?.1.strip_suffix(']')?.parse().ok()
}

impl Message {
    /// Decodes the payload.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`](crate::ErrorKind::Payload) if it does not match `T`.
    pub fn decode<T: Decode>(&self) -> Result<T, Error> {
        let Message { sender, label, payload, .. } = self;
        let value =
            payload.decode().map_err(|error| error.context(format_args!("message `{label}` from `{sender}`")))?;
        renames::check::<T>(format_args!("the message `{label}`"), payload);
        Ok(value)
    }

    /// The sender's index in its family, from 1.
    pub fn index(&self) -> Option<usize> {
        index_of(&self.sender)
    }

    /// For a reply that [`dispatch`](crate::Family::dispatch) returns: the index of its item, from 0.
    pub fn item(&self) -> Option<usize> {
        self.item.map(|number| number.get() - 1)
    }

    fn is_from(&self, sender: Option<&str>) -> bool {
        sender.is_none_or(|sender| sender == self.sender || sender.trim_end_matches("[*]") == family_of(&self.sender))
    }
}

struct Request {
    sender: Option<String>,
    /// `None` once the call has got a message that was requested by another call.
    answer: Option<oneshot::Sender<Message>>,
}

impl Request {
    fn is_awaited(&self) -> bool {
        self.answer.as_ref().is_some_and(|answer| !answer.is_canceled())
    }

    /// Returns the message if no call waits.
    fn answer(&mut self, message: Message) -> Result<(), Message> {
        match self.answer.take() {
            Some(answer) => answer.send(message),
            None => Err(message),
        }
    }
}

/// A request that several messages of a family answer.
struct Batch {
    family: String,
    take: Take,
    messages: Vec<Message>,
    /// `None` once all messages have arrived.
    complete: Option<oneshot::Sender<()>>,
    /// A call will return the messages.
    claimed: bool,
}

#[derive(Default)]
pub(crate) struct Mailbox {
    batches: BTreeMap<u64, Batch>,
    requests: BTreeMap<u64, Request>,
    unclaimed: VecDeque<Message>,
}

impl Mailbox {
    /// Returns the next message from `sender`. Calls `request` if the agent must be asked for it.
    pub(crate) fn receive(
        &mut self,
        sender: Option<&str>,
        request: impl FnOnce() -> u64,
    ) -> oneshot::Receiver<Message> {
        let (answer, receiver) = oneshot::channel();
        if let Some(message) = self.take(sender) {
            let _ = answer.send(message);
            return receiver;
        }
        let abandoned = self.requests.iter().find(|(_, it)| it.sender.as_deref() == sender && !it.is_awaited());
        let number = abandoned.map_or_else(request, |(number, _)| *number);
        self.requests.insert(number, Request { sender: sender.map(str::to_owned), answer: Some(answer) });
        receiver
    }

    /// Removes the oldest unclaimed message from `sender`.
    pub(crate) fn take(&mut self, sender: Option<&str>) -> Option<Message> {
        self.unclaimed.remove(self.unclaimed.iter().position(|message| message.is_from(sender))?)
    }

    /// Keeps messages that the agent counts as received, which prevents a checkpoint until they are taken.
    pub(crate) fn keep(&mut self, messages: Vec<Message>) {
        self.unclaimed.extend(messages);
    }

    /// Claims the next batch of a family. Returns its number, and a receiver that completes with it.
    pub(crate) fn claim(
        &mut self,
        family: &str,
        take: Take,
        request: impl FnOnce() -> u64,
    ) -> (u64, oneshot::Receiver<()>) {
        let (complete, receiver) = oneshot::channel();
        let abandoned = self.batches.iter_mut().find(|(_, it)| !it.claimed && it.family == family && it.take == take);
        if let Some((number, batch)) = abandoned {
            batch.claimed = true;
            match &mut batch.complete {
                Some(previous) => *previous = complete,
                None => _ = complete.send(()),
            }
            return (*number, receiver);
        }
        let (number, family) = (request(), family.to_owned());
        self.batches
            .insert(number, Batch { family, take, messages: Vec::new(), complete: Some(complete), claimed: true });
        (number, receiver)
    }

    pub(crate) fn take_batch(&mut self, number: u64) -> Vec<Message> {
        self.batches.remove(&number).map_or_default(|batch| batch.messages)
    }

    /// Leaves a batch to the next call, unless it was taken.
    pub(crate) fn unclaim(&mut self, number: u64) {
        self.batches.entry(number).and_modify(|batch| batch.claimed = false);
    }

    pub(crate) fn deliver(&mut self, delivery: Delivery, payload: Payload) {
        let Delivery { request, from: sender, label, more, ready, ended, last, .. } = delivery;
        let message = Message { sender, label, payload, item: None, ready, ended, last };
        if let Some(batch) = self.batches.get_mut(&request) {
            batch.messages.push(message);
            if let Some(complete) = batch.complete.take_if(|_| !more) {
                let _ = complete.send(());
            }
            return;
        }
        let Some(mut request) = self.requests.remove(&request) else { return };
        if let Err(message) = request.answer(message).or_else(|message| self.offer(message)) {
            self.unclaimed.push_back(message);
        }
    }

    /// Takes back a message whose call was dropped before it could return it.
    pub(crate) fn put_back(&mut self, message: Message) {
        if let Err(message) = self.offer(message) {
            self.unclaimed.push_front(message);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.batches.is_empty() && self.unclaimed.is_empty()
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.requests.values().any(Request::is_awaited) || self.batches.values().any(|batch| batch.claimed)
    }

    fn offer(&mut self, message: Message) -> Result<(), Message> {
        match self.requests.values_mut().find(|it| it.is_awaited() && message.is_from(it.sender.as_deref())) {
            Some(request) => request.answer(message),
            None => Err(message),
        }
    }
}
