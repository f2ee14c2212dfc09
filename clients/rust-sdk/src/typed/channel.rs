//! Implements the sends and receives that the state types of a typed role call. `protocol!` generates those types.
//!
//! A run of a role has one [`Channel`], which moves from state to state. Only the last move turns it into an [`End`].

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::panic::Location;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::instance::mailbox::Message;
use crate::payload::{Decode, Encode, Payload};

/// Proof that a role has finished its part of the protocol, with the role's result.
#[derive(Debug)]
#[must_use = "a typed role returns its `End`"]
pub struct End<T = ()>(pub(super) T);

impl End {
    /// Attaches the role's result.
    #[allow(clippy::unused_self, reason = "it is the proof")]
    pub fn with<T>(self, result: T) -> End<T> {
        End(result)
    }
}

/// The session's answer for a patch of the protocol, with the role's next state.
#[derive(Debug)]
#[must_use = "it holds the role's next state"]
pub enum Patched<On, Off> {
    /// The session takes the patch's first block.
    On(On),
    /// The session is older than the patch, and takes its `else` block.
    Off(Off),
}

/// The other end of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A role, or one member of a family.
    Role(&'static str),
    /// The member of this family that has the role's own index.
    Partner(&'static str),
    /// The members of a family.
    Family(&'static str),
}

/// A message that a state accepts.
#[derive(Debug)]
pub struct Branch<Saved, T> {
    /// Its sender.
    pub from: Peer,
    /// Its label.
    pub label: &'static str,
    /// Decodes it, and makes the next state.
    pub enter: fn(Received, Channel<Saved>) -> Result<T, Error>,
}

/// One message, or those of a gather in the order of their indices. Never empty.
#[derive(Debug)]
pub struct Received(Vec<Message>);

impl Received {
    /// The value of the only message.
    pub fn one<T: Decode>(self) -> Result<T, Error> {
        self.0[0].decode()
    }

    /// The value from each member.
    pub fn all<T: Decode>(self) -> Result<Vec<T>, Error> {
        self.0.iter().map(Message::decode).collect()
    }

    /// The values by the indices of their senders.
    pub fn by_index<T: Decode>(self) -> Result<BTreeMap<usize, T>, Error> {
        self.0.iter().map(|message| Ok((message.index().unwrap_or_default(), message.decode()?))).collect()
    }
}

/// The right to make a role's next move. `Saved` is the type of the value in its checkpoints.
#[derive(Debug)]
pub struct Channel<Saved> {
    pub(super) context: Context,
    saved: PhantomData<fn(Saved) -> Saved>,
}

impl<Saved> Channel<Saved> {
    pub(super) fn new(context: Context) -> Self {
        Channel { context, saved: PhantomData }
    }

    /// Ends the role's part.
    #[allow(clippy::unused_self, reason = "no move may follow")]
    pub fn end(self) -> End {
        End(())
    }

    /// Asks for the session's answer for a patch.
    #[track_caller]
    pub fn patched<On, Off>(
        self,
        name: &str,
        on: fn(Self) -> On,
        off: fn(Self) -> Off,
    ) -> Result<Patched<On, Off>, Error> {
        Ok(if self.context.patched(name)? { Patched::On(on(self)) } else { Patched::Off(off(self)) })
    }

    /// Sends a message or a multicast.
    #[track_caller]
    pub fn send<Next>(
        self,
        to: Peer,
        label: &'static str,
        payload: Result<Payload, Error>,
        next: fn(Self) -> Next,
    ) -> impl Future<Output = Result<Next, Error>> {
        let location = Location::caller();
        async move {
            self.context.send_at(location, &self.address(to), label, &payload?).await?;
            Ok(next(self))
        }
    }

    /// Sends each member of a family its own value.
    #[track_caller]
    pub fn scatter<T: Encode, Next>(
        self,
        family: &'static str,
        label: &'static str,
        values: &[T],
        next: fn(Self) -> Next,
    ) -> impl Future<Output = Result<Next, Error>> + use<Saved, T, Next> {
        let location = Location::caller();
        let payloads: Result<Vec<Payload>, Error> = values.iter().map(Encode::encode).collect();
        async move {
            let payloads = payloads?;
            let members = self.context.family(family)?;
            if payloads.len() != members.size() {
                let problem = format!(
                    "`{label}` needs one value for each of the {} members of `{family}`, but got {}",
                    members.size(),
                    payloads.len()
                );
                return Err(Error::new(ErrorKind::Usage, problem));
            }
            for (index, payload) in (1..).zip(payloads) {
                self.context.send_at(location, &members.member(index), label, &payload).await?;
            }
            Ok(next(self))
        }
    }

    /// Waits for one of the branches.
    pub async fn receive<T>(self, branches: Vec<Branch<Saved, T>>) -> Result<T, Error> {
        let messages = self.arrival(&branches).await?;
        self.enter(&branches, messages)
    }

    /// Waits for one of the branches, or for a timer.
    #[track_caller]
    pub fn receive_within<T, State>(
        self,
        branches: Vec<Branch<Saved, T>>,
        limit: Duration,
        same: fn(Self) -> State,
    ) -> impl Future<Output = Result<Result<T, State>, Error>> {
        let location = Location::caller();
        async move {
            let context = self.context.clone();
            let outcome = self.receive_or(branches, context.timer(location, limit, None), same).await?;
            Ok(outcome.map_err(|((), state)| state))
        }
    }

    /// Waits for one of the branches, or for another call.
    pub async fn receive_or<T, Outcome, State>(
        self,
        branches: Vec<Branch<Saved, T>>,
        call: impl Future<Output = Result<Outcome, Error>>,
        same: fn(Self) -> State,
    ) -> Result<Result<T, (Outcome, State)>, Error> {
        let winner = match select(pin!(self.arrival(&branches)), pin!(call)).await {
            Either::Left((messages, _)) => Ok(messages?),
            Either::Right((outcome, _)) => Err(outcome?),
        };
        match winner {
            Ok(messages) => self.enter(&branches, messages).map(Ok),
            Err(outcome) => Ok(Err((outcome, same(self)))),
        }
    }

    async fn arrival<T>(&self, branches: &[Branch<Saved, T>]) -> Result<Vec<Message>, Error> {
        let first = branches.first().map(|branch| branch.from);
        match first.filter(|first| branches.iter().all(|branch| branch.from == *first)) {
            Some(Peer::Family(family)) => self.context.family(family)?.gather().await,
            Some(sender) => Ok(vec![self.context.receive(&self.address(sender)).await?]),
            None => Ok(vec![self.context.receive_any().await?]),
        }
    }

    fn enter<T>(self, branches: &[Branch<Saved, T>], messages: Vec<Message>) -> Result<T, Error> {
        let fits = |branch: &Branch<Saved, T>, message: &Message| {
            message.label == branch.label
                && (matches!(branch.from, Peer::Family(_)) || message.sender == self.address(branch.from))
        };
        let taken = branches.iter().find(|branch| messages.iter().all(|message| fits(branch, message)));
        if let Some(branch) = taken.filter(|_| !messages.is_empty()) {
            return (branch.enter)(Received(messages), self);
        }
        let got: Vec<_> =
            messages.iter().map(|message| format!("`{}` from `{}`", message.label, message.sender)).collect();
        let problem = format!(
            "the role received {}, which its state does not expect\nhint: build it with the protocol that is deployed, and do not \
             send or receive through its `Context`",
            got.join(", ")
        );
        Err(Error::new(ErrorKind::Protocol, problem))
    }

    fn address(&self, peer: Peer) -> String {
        match peer {
            Peer::Role(role) => role.to_owned(),
            Peer::Partner(family) => format!("{family}[{}]", self.context.index().unwrap_or_default()),
            Peer::Family(family) => format!("{family}[*]"),
        }
    }
}
