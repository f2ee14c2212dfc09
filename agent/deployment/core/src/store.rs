//! The data that an agent stores for sessions with retention `durable`: its roles' events and messages since the stable
//! line.
//!
//! * [`Change`] is what a session asks to be kept, [`StoredSession`] what comes back after the agent was killed. Tests compare
//!   every disk with [`StoredSession::apply`], which defines each change.
//! * `ledger` counts what is asked and what is on disk. Nothing that depends on a change leaves the agent before the change
//!   is synced: no message, no acknowledgement, no report to the cluster. So whatever others know of a role, its disk knows.

pub(crate) mod ledger;
mod model;

pub use ledger::PendingSync;

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::ids::Incarnation;

use crate::channel::message::Message;

/// One change of what is kept of a session.
#[derive(Clone, Debug)]
pub enum Change {
    /// The role goes on as `incarnation`, after `history`. What was kept of other events of it is void.
    Begin {
        /// Which.
        role: RoleId,
        /// Its process from now on.
        incarnation: Incarnation,
        /// What stands.
        history: History,
    },
    /// The role did the event after `position`: this edge of its machine, under this border number if it took one over.
    Event {
        /// Which.
        role: RoleId,
        /// Events before it.
        position: u64,
        /// What it did.
        event: Event,
    },
    /// The role has sent a message to `peer`, or one has come from there.
    Message {
        /// Of which role.
        role: RoleId,
        /// The other end of the channel.
        peer: RoleId,
        /// Whether the role sends on the channel.
        direction: Direction,
        /// The next one of the channel.
        message: Arc<Message>,
    },
    /// The messages of a channel past the first `last` are undone.
    Undo {
        /// Of which role.
        role: RoleId,
        /// The other end of the channel.
        peer: RoleId,
        /// Whether the role sends on the channel.
        direction: Direction,
        /// The last one that stands.
        last: u64,
    },
    /// Nobody needs what the role did before `base`.
    Forget {
        /// Which.
        role: RoleId,
        /// Its process.
        incarnation: Incarnation,
        /// Its place on the stable line.
        base: Base,
    },
    /// The role is not here any more.
    Leave {
        /// Which.
        role: RoleId,
    },
}

/// An event as [`History`] has it: the edge, and the border number that was taken over from its message.
pub type Event = (u16, Option<u64>);

/// The stored data of a session.
#[derive(Clone, Debug, Default)]
pub struct StoredSession {
    /// By role.
    pub roles: BTreeMap<RoleId, StoredRole>,
}

/// The stored data of a role.
#[derive(Clone, Debug, Default)]
pub struct StoredRole {
    /// Its process.
    pub incarnation: Incarnation,
    /// Where its known events begin.
    pub base: Base,
    /// Its events, by the number of those before them.
    pub events: BTreeMap<u64, Event>,
    /// What it has sent to each peer, and what has come from there.
    pub messages: BTreeMap<(Direction, RoleId), Messages>,
}

/// Messages of one channel, by index.
pub type Messages = BTreeMap<u64, Arc<Message>>;

impl StoredRole {
    /// What the role has done, as far as this proves it.
    pub fn history(&self) -> History {
        let mut history = History { base: self.base.clone(), ..History::default() };
        for (position, (step, raised)) in self.events.range(self.base.position..) {
            if *position != history.position() {
                break;
            }
            history.steps.push(*step);
            history.raised.extend(raised.map(|border| (*position, border)));
        }
        history
    }

    /// The messages that the role exchanged with a peer.
    pub fn take(&mut self, direction: Direction, peer: RoleId) -> Messages {
        self.messages.remove(&(direction, peer)).unwrap_or_default()
    }
}

/// The events of a history, each with the number of those before it.
pub fn events(history: &History) -> impl Iterator<Item = (u64, Event)> + '_ {
    let mut raised = history.raised.iter().peekable();
    (history.base.position..).zip(&history.steps).map(move |(position, step)| {
        while raised.next_if(|(before, _)| *before < position).is_some() {}
        (position, (*step, raised.next_if(|(before, _)| *before == position).map(|(_, border)| *border)))
    })
}
