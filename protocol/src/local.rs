//! Defines a role's local state machine, the intermediate form between the global protocol and the compiled `Image`.
//!
//! Projection gives a non-deterministic machine, on which the checks run; determinised and minimised, it becomes the
//! image's machine. A protocol that only the complete check accepts uses that check's machines instead.

pub(crate) mod determinise;
pub(crate) mod minimise;
pub(crate) mod project;
pub(crate) mod reachability;

use std::hash::Hash;

use crate::global::{MessageId, Role};

/// A machine without silent moves. Invariant: `initial` and every `to` index `states`; all states are reachable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Local<A = Act> {
    pub(crate) initial: u32,
    pub(crate) states: Vec<LocalState<A>>,
}

/// The type of a machine's move labels.
pub(crate) trait Alphabet: Copy + Ord + Hash {}

impl Alphabet for Act {}

/// A state with its outgoing moves. A state without moves is final.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LocalState<A = Act> {
    pub(crate) moves: Vec<Move<A>>,
    /// Numbers of the interactions that the moves stand for, ascending.
    pub(crate) numbers: Vec<u32>,
    /// Inside a `par`: for each move, the choice that it belongs to, one per state of a part. The role does not choose
    /// which part goes first. Empty if all moves form one choice. Lost when states are merged.
    pub(crate) choices: Vec<u32>,
    /// The role is at a border of the protocol: between two of its statements, or at the head of a loop.
    pub(crate) border: bool,
}

impl Local {
    /// Whether a state is the initial one or a border, and the role can only wait in it.
    pub(crate) fn is_idle(&self, state: u32) -> bool {
        let LocalState { moves, border, .. } = &self.states[state as usize];
        let waits = |step: &Move| matches!(step.act.kind, ActKind::Receive | ActKind::Detect | ActKind::Crash);
        (state == self.initial || *border) && moves.iter().all(waits)
    }
}

impl<A> Default for LocalState<A> {
    fn default() -> Self {
        LocalState { moves: Vec::new(), numbers: Vec::new(), choices: Vec::new(), border: false }
    }
}

impl LocalState {
    /// Whether it may receive from more than one role.
    pub(crate) fn receives_from_several(&self) -> bool {
        let mut senders = self.moves.iter().filter(|step| step.act.kind == ActKind::Receive).map(|step| step.act.peer);
        let first = senders.next();
        senders.any(|sender| Some(sender) != first)
    }
}

impl<A: Alphabet> LocalState<A> {
    /// Adds the interaction numbers of `other`, which this state also stands for.
    fn describe(&mut self, other: &Self) {
        self.numbers.extend_from_slice(&other.numbers);
    }

    /// Sorts and deduplicates moves and numbers.
    pub(crate) fn settle(&mut self) {
        self.moves.sort_unstable();
        self.moves.dedup();
        self.numbers.sort_unstable();
        self.numbers.dedup();
    }
}

/// A transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Move<A = Act> {
    pub(crate) act: A,
    pub(crate) to: u32,
}

/// An event of one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Act {
    pub(crate) kind: ActKind,
    pub(crate) peer: Role,
    pub(crate) message: MessageId,
}

/// The kinds of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ActKind {
    Send,
    Receive,
    /// Detects that the peer has crashed permanently, after receiving everything that it sent.
    Detect,
    /// Opens a connection, together with the peer's [`ActKind::Accept`].
    Request,
    Accept,
    Disconnect,
    /// Wraps a connection, together with the peer's [`ActKind::WrapServer`].
    WrapClient,
    WrapServer,
    /// Stops permanently. Used only when crashes are modelled.
    Crash,
}

impl ActKind {
    /// Whether the role initiates the action, rather than waiting for a peer.
    pub(crate) fn is_output(self) -> bool {
        !matches!(self, ActKind::Receive | ActKind::Detect | ActKind::Accept | ActKind::WrapServer)
    }

    /// The symbol printed between peer and label.
    pub(crate) fn sign(self) -> &'static str {
        match self {
            ActKind::Send => "!",
            ActKind::Receive | ActKind::Detect => "?",
            ActKind::Request => "!!",
            ActKind::Accept => "??",
            ActKind::Disconnect => "-/-",
            ActKind::WrapClient => "(!!)",
            ActKind::WrapServer => "(??)",
            ActKind::Crash => "†",
        }
    }
}
