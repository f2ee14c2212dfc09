//! Implements the calls to all members of a family (a role with several members), such as `gather` and `dispatch`.

use std::num::NonZeroUsize;
use std::panic::Location;

use futures::{Stream, stream};

use super::Context;
use super::source::Source;
use crate::error::{Error, ErrorKind};
use crate::frames::{self, Pool, Take, ToAgent};
use crate::instance::Instance;
use crate::instance::mailbox::{Message, index_of};
use crate::payload::Encode;

/// The label of the message that the runtime sends for a member that stays down.
const CRASH: &str = "crash";

/// A family of roles, such as `role trainer[N]`, from [`Context::family`].
///
/// ```
/// # async fn role(ctx: rekindle_sdk::Context) -> rekindle_sdk::Result {
/// let trainers = ctx.family("trainer")?;
/// trainers.send("weights", &[0.5, 0.25]).await?;
/// for message in trainers.gather().await? {
///     let gradient: Vec<f64> = message.decode()?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Family<'a> {
    pub(super) context: &'a Context,
    pub(super) name: &'a str,
    pub(super) info: &'a frames::Family,
    /// The item label of the pool that [`Family::pool`] has selected.
    pub(super) label: Option<&'a str>,
}

impl<'a> Family<'a> {
    /// The number of members. After a resize the roles restart with the new one.
    pub fn size(self) -> usize {
        self.info.size
    }

    /// The name of the member with this index, from 1.
    pub fn member(self, index: usize) -> String {
        format!("{}[{index}]", self.name)
    }

    /// Sends one message to every member. The payload is stored once.
    #[track_caller]
    pub fn send<T: Encode + ?Sized>(self, label: &str, payload: &T) -> impl Future<Output = Result<(), Error>> {
        let location = Location::caller();
        async move { self.context.send_at(location, &format!("{}[*]", self.name), label, payload).await }
    }

    /// Returns one message from each member, in the order of their indices, so that sums are reproducible.
    ///
    /// Where the protocol has a quorum, returns the first messages that make it up; the others are discarded.
    pub async fn gather(self) -> Result<Vec<Message>, Error> {
        let mut messages = self.batch("gather", Take::Each).await?;
        messages.sort_by_key(Message::index);
        Ok(messages)
    }

    /// Calls [`send`](Self::send), and then [`gather`](Self::gather) for the replies.
    #[track_caller]
    pub fn ask<T: Encode + ?Sized>(
        self,
        label: &str,
        payload: &T,
    ) -> impl Future<Output = Result<Vec<Message>, Error>> {
        let sent = self.send(label, payload);
        async move {
            sent.await?;
            self.gather().await
        }
    }

    /// Yields the members' messages as they arrive, up to and including the last one of each lane.
    pub fn messages(self) -> impl Stream<Item = Result<Message, Error>> + Send + Unpin + 'a {
        let instance = &self.context.instance;
        Box::pin(stream::try_unfold(None, move |last_round: Option<Hold<'a>>| async move {
            if last_round.is_some() {
                return Ok(None);
            }
            loop {
                instance.admit("messages", None).await?;
                let waiting = instance.enter_protocol("messages")?.mailbox.take(Some(self.name));
                if let Some(message) = waiting {
                    let last = message.last.then(|| Hold::new(instance));
                    return Ok(Some((message, last)));
                }
                let messages = self.batch("messages", Take::Available).await?;
                instance.state().mailbox.keep(messages);
            }
        }))
    }

    /// Selects the pool for [`dispatch`](Self::dispatch) by the label of its items. Required if the role has several
    /// pools over the family.
    ///
    /// ```
    /// # async fn role(ctx: rekindle_sdk::Context) -> rekindle_sdk::Result {
    /// let workers = ctx.family("worker")?;
    /// workers.pool("map").dispatch(["a.txt", "b.txt"]).await?;
    /// workers.pool("reduce").dispatch(0..16).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn pool(self, label: &'a str) -> Self {
        Family { label: Some(label), ..self }
    }

    /// Sends each item to whichever member is free, and then tells all members to stop. The protocol supplies the labels.
    ///
    /// Returns the replies that have a payload, in the order of the items. `items` must be the same on replay. If this is the
    /// role's first call, it checkpoints until it has such a reply, and a restart skips the items that were sent.
    ///
    /// The item of a member that crashes is a dead letter: a reply with the label `crash`. That member gets no further item.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if the protocol does not make the family a pool of this role, if [`pool`](Self::pool) is
    /// missing or names an unknown label, or if the skipped items differ from those that were sent.
    pub async fn dispatch<T: Encode>(self, items: impl IntoIterator<Item = T>) -> Result<Vec<Message>, Error> {
        // A role resumes from its first line, so it may save here only if it comes back by itself.
        let is_first = self.context.instance.state_for("dispatch")?.requests.progress.is_at_first_call();
        self.feed(items, is_first.then_some(&())).await
    }

    /// Like [`dispatch`](Self::dispatch), but checkpoints wherever it is called. With `state` as
    /// [`Context::restored`], the role must return to this call.
    pub async fn dispatch_with<T: Encode, S: Encode>(
        self,
        items: impl IntoIterator<Item = T>,
        state: &S,
    ) -> Result<Vec<Message>, Error> {
        self.feed(items, Some(state)).await
    }

    async fn feed<T: Encode, S: Encode>(
        self,
        items: impl IntoIterator<Item = T>,
        state: Option<&S>,
    ) -> Result<Vec<Message>, Error> {
        let (Family { context, info, .. }, pool) = (self, self.selected_pool()?);
        context.instance.admit("dispatch", None).await?;
        let mut position = context.instance.enter_protocol("dispatch")?.requests.progress.begin_dispatch();
        if let Some(saved) = position.label.replace(pool.item.clone()).filter(|saved| *saved != pool.item) {
            let message = format!(
                "the role resumes inside the `dispatch` of `{saved}`, but called that of `{}`; give `dispatch_with` a \
                 state with which it skips the pools that have finished",
                pool.item
            );
            return Err(Error::new(ErrorKind::Usage, message));
        }
        if position.size != info.size {
            // At the start and after a resize, every lane is at the head of its loop.
            position.free = (1..=info.size).filter(|_| !pool.asks_first).map(|index| self.member(index)).collect();
            // A member's next request may carry its reply to the item that it got before the resize.
            position.holding.retain(|member, _| pool.asks_first && index_of(member).is_some_and(|it| it <= info.size));
            (position.size, position.active) = (info.size, info.size);
            position.retired.clear();
        }
        let mut source = Source::resume(items.into_iter(), position.sent, position.digest.as_deref())?;
        let mut replies: Vec<(usize, Message)> = Vec::new();
        let calls = || context.instance.state().requests.progress.calls();
        // A restored role would repeat the calls of the source or of another task, so those end the checkpoints.
        let mut own_calls = calls();
        // A resize needs a checkpoint with every lane at the head of its loop. If members ask, that is after the sends.
        // The first round has none there, because a restored role would count its checkpoint a second time.
        let mut saves_after_sends = false;
        loop {
            while let Some(member) = position.free.pop_front() {
                own_calls += 1;
                let Some(item) = (if self.has_crashed(&member) { None } else { source.take()? }) else {
                    context.send(&member, &pool.stop, &()).await?;
                    position.retire(&member);
                    continue;
                };
                context.send(&member, &pool.item, &item).await?;
                position.holding.insert(member, position.sent);
                position.sent += 1;
            }
            if position.active == 0 {
                if source.take()?.is_some() {
                    let message = format!(
                        "every member of `{}` has ended after {} items, and more remain",
                        self.name, position.sent
                    );
                    return Err(Error::new(ErrorKind::Usage, message));
                }
                replies.sort_by_key(|(item, _)| *item);
                return Ok(replies
                    .into_iter()
                    .map(|(item, reply)| Message { item: NonZeroUsize::new(item + 1), ..reply })
                    .collect());
            }
            if let Some(state) = state.filter(|_| saves_after_sends && replies.is_empty() && calls() == own_calls) {
                position.digest = Some(source.digest());
                context.save(state, Some(&position)).await?;
            }
            (saves_after_sends, own_calls) = (pool.asks_first, own_calls + 1);
            for message in self.batch("dispatch", Take::Available).await? {
                position.free.extend((message.ready && !message.ended).then(|| message.sender.clone()));
                let item = position.holding.get(&message.sender).copied();
                let is_dead_letter = message.label == CRASH && self.note_crash(&message.sender, item);
                if message.ready && context.instance.start.stable_keys {
                    position.holding.remove(&message.sender);
                }
                // A crashed member gets no item, but its lane may have to be ended.
                if message.ended && position.retire(&message.sender) && message.ready && !message.last {
                    own_calls += 1;
                    context.send(&message.sender, &pool.stop, &()).await?;
                }
                replies.extend(
                    item.filter(|_| is_dead_letter || !message.payload.content_type.is_empty())
                        .map(|item| (item, message)),
                );
            }
            if let Some(state) = state.filter(|_| !saves_after_sends && replies.is_empty() && calls() == own_calls) {
                position.digest = Some(source.digest());
                context.save(state, Some(&position)).await?;
            }
        }
    }

    fn has_crashed(self, member: &str) -> bool {
        let mut state = self.context.instance.state();
        state.requests.progress.crashed().is_some_and(|crashed| crashed.get(member) == Some(&self.info.size))
    }

    /// Returns whether the member's item is a dead letter.
    fn note_crash(self, member: &str, item: Option<usize>) -> bool {
        let instance = &self.context.instance;
        let noted = instance.state().requests.progress.crashed().map(|it| it.insert(member.to_owned(), self.info.size));
        if let Some(item) = item {
            instance
                .log("error", &format!("item {item} of `{}` is a dead letter, because `{member}` crashed", self.name));
        }
        noted.is_some()
    }

    fn selected_pool(self) -> Result<&'a Pool, Error> {
        let Family { context, name, info, label } = self;
        let pools = || info.pool.iter().chain(&info.pools);
        let selected = match label {
            Some(label) => pools().find(|pool| pool.item == label),
            None => info.pool.as_ref(),
        };
        selected.ok_or_else(|| {
            let role = context.role();
            let labels = pools().map(|pool| format!("`{}`", pool.item)).collect::<Vec<_>>().join(", ");
            let remedy = format!("call `Family::pool` with one of: {labels}");
            let message = match label {
                _ if labels.is_empty() => format!(
                    "`dispatch` needs a loop in which `{role}` sends either an item or a stop to each `{name}[i]`; the \
                     protocol has none"
                ),
                Some(label) => format!("`{role}` has no pool with the item label `{label}` over `{name}`; {remedy}"),
                None => format!("`{role}` has several pools over `{name}`; {remedy}"),
            };
            Error::new(ErrorKind::Usage, message)
        })
    }

    /// The messages that answer one request.
    async fn batch(self, call: &str, take: Take) -> Result<Vec<Message>, Error> {
        let instance = &*self.context.instance;
        instance.admit(call, None).await?;
        let (number, complete) = {
            let state = &mut *instance.enter_protocol(call)?;
            let request = |request| ToAgent::Receive { request, from: Some(self.name.to_owned()), take };
            state.mailbox.claim(self.name, take, || state.requests.send(request))
        };
        let _claim = Claim { instance, number };
        instance.answer(complete).await?;
        let messages = instance.state().mailbox.take_batch(number);
        Ok(messages)
    }
}

/// Leaves a batch to the next call if this one is dropped.
struct Claim<'a> {
    instance: &'a Instance,
    number: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.instance.state().mailbox.unclaim(self.number);
    }
}

/// Prevents checkpoints after the last message of a family: a role that resumed there would wait for another one.
struct Hold<'a>(&'a Instance);

impl<'a> Hold<'a> {
    fn new(instance: &'a Instance) -> Self {
        instance.state().checkpoint_holds += 1;
        Hold(instance)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.state().checkpoint_holds -= 1;
    }
}
