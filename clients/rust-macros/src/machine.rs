//! Reduces a role's state machine to the one that its code sees, from which `protocol!` generates types. It omits the messages that the
//! runtime sends for the role, and has one move for a multicast or a gather.
//!
//! Moves are sorted by name, and states are numbered in breadth-first order, so equal behaviour gives equal machines.

use std::collections::BTreeSet;

use rekindle_protocol::image::{Action, Direction, Edge, RoleId, StateId};
use rekindle_protocol::network::{Fork, Network, Node, PROMPT, Participant, declared_name, split_member};

/// Bounds the time that rustc spends on one role.
const MAX_STATES: usize = 1_000;

/// Why a role has no typed form.
pub(crate) type Untyped = &'static str;

const LANES: Untyped = "it takes part in several lanes of a `par`, as the dispatcher or collector of a pool does";
const PART_OF_FAMILY: Untyped = "it multicasts to, or gathers from, only a part of a family";
const MIXED_GATHER: Untyped = "it waits for a gather and for another sender at once";
const MIXED_PROMPT: Untyped = "it waits for an unprompted external role and for another sender at once";
const PATCHED_PROMPT: Untyped = "a patch changes the answers of an unprompted external role";
const UNEQUAL_MEMBERS: Untyped = "its members follow different protocols, as in a ring";
const SIZE_DEPENDENT: Untyped = "its states depend on the size of a family, as with `foreach`";
const TOO_LARGE: Untyped = "it has more than 1,000 states";
const SILENT: Untyped = "it neither sends nor receives";

/// The first state is the initial one. The end is not a state.
#[derive(PartialEq, Eq)]
pub(crate) struct Machine {
    pub(crate) states: Vec<State>,
}

#[derive(PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) moves: Vec<Move>,
    /// The labels of the loops whose head this is.
    pub(crate) loops: Vec<String>,
}

#[derive(PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) message: Message,
    /// The next state; `None` at the end.
    pub(crate) to: Option<usize>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Message {
    pub(crate) direction: Direction,
    pub(crate) label: String,
    pub(crate) peer: String,
    pub(crate) scope: Scope,
    pub(crate) payload: Vec<String>,
}

/// Which roles the name of a peer stands for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// One role, or one member such as `worker[1]`.
    Role,
    /// The member of a family that has the same index as this role.
    Partner,
    /// Every member of a family.
    Family,
    /// The members of a family that answer first.
    Quorum,
    /// No role: the move is the session's answer for the patch that the label names.
    Patch(bool),
}

impl Machine {
    /// The machine that a role, or every member of a family, has in each of the networks.
    pub(crate) fn of(role: &str, typical: &Network, resized: &[Network]) -> Result<Self, Untyped> {
        let machine = Machine::of_members(role, typical)?;
        for network in resized {
            if Machine::of_members(role, network)? != machine {
                return Err(SIZE_DEPENDENT);
            }
        }
        Ok(machine)
    }

    fn of_members(name: &str, network: &Network) -> Result<Self, Untyped> {
        let members = network.roles.iter().filter(|role| declared_name(&role.name) == name);
        let mut machines = members.map(|role| Reducer { network, role }.machine());
        let first = machines.next().ok_or(SILENT)??;
        for machine in machines {
            if machine? != first {
                return Err(UNEQUAL_MEMBERS);
            }
        }
        Ok(first)
    }

    /// The states that can take a checkpoint: the heads of the named loops, and the first state of each cycle that has none.
    pub(crate) fn heads(&self) -> BTreeSet<usize> {
        let mut heads: BTreeSet<usize> =
            (0..self.states.len()).filter(|id| !self.states[*id].loops.is_empty()).collect();
        for id in 0..self.states.len() {
            if self.returns_to(id, heads.clone()) {
                heads.insert(id);
            }
        }
        heads
    }

    fn returns_to(&self, start: usize, mut avoided: BTreeSet<usize>) -> bool {
        let mut open = vec![start];
        while let Some(id) = open.pop() {
            let next = self.states[id].moves.iter().filter_map(|step| step.to);
            open.extend(next.filter(|next| avoided.insert(*next)));
        }
        avoided.contains(&start)
    }
}

impl State {
    pub(crate) fn moves(&self, direction: Direction) -> Vec<&Move> {
        self.moves.iter().filter(|step| step.message.direction == direction && self.patch().is_none()).collect()
    }

    /// The moves with a patch on and off, if the state tests one.
    pub(crate) fn patch(&self) -> Option<(&Move, &Move)> {
        match &self.moves[..] {
            [on, off] if on.message.scope == Scope::Patch(true) => Some((on, off)),
            _ => None,
        }
    }
}

impl Message {
    pub(crate) fn is_collective(&self) -> bool {
        matches!(self.scope, Scope::Family | Scope::Quorum)
    }
}

struct Reducer<'a> {
    network: &'a Network,
    role: &'a Participant,
}

impl Reducer<'_> {
    fn machine(&self) -> Result<Machine, Untyped> {
        let mut order = vec![self.role.initial];
        let mut states = Vec::new();
        while let Some(&id) = order.get(states.len()) {
            if order.len() > MAX_STATES {
                return Err(TOO_LARGE);
            }
            let mut moves = Vec::new();
            for (message, next) in self.transitions(self.role.node(id))? {
                if !self.role.node(next).is_final() && !order.contains(&next) {
                    order.push(next);
                }
                moves.push(Move { message, to: order.iter().position(|known| *known == next) });
            }
            let loops = self.role.loops.iter().filter(|(_, head)| **head == id).map(|(label, _)| label.clone());
            states.push(State { moves, loops: loops.collect() });
        }
        if states[0].moves.is_empty() { Err(SILENT) } else { Ok(Machine { states }) }
    }

    fn transitions(&self, node: &Node) -> Result<Vec<(Message, StateId)>, Untyped> {
        if let Some((name, on, off)) = node.patch() {
            let answer = |is_on| Message {
                direction: Direction::Receive,
                label: name.to_owned(),
                peer: String::new(),
                scope: Scope::Patch(is_on),
                payload: Vec::new(),
            };
            return Ok(vec![(answer(true), on), (answer(false), off)]);
        }
        let mut transitions = Vec::new();
        let mut has_prompt = false;
        for edge in node.edges.iter().filter(|edge| !node.starts_fallback(&edge.action)) {
            if edge.action.label == PROMPT {
                if self.role.node(edge.to).patch().is_some() {
                    return Err(PATCHED_PROMPT);
                }
                // The runtime sends the prompt when the role begins to receive.
                let answers = self.role.node(edge.to).edges.iter().map(|answer| self.single(answer));
                transitions.extend(answers.filter(|(message, _)| message.direction == Direction::Receive));
                has_prompt = true;
            } else {
                transitions.push(self.single(edge));
            }
        }
        for fork in &node.forks {
            let mut first_edges = fork.lanes.iter().flat_map(|lane| &self.role.node(*lane).edges);
            if !first_edges.any(|edge| node.starts_fallback(&edge.action)) {
                transitions.push((self.collective(fork)?, fork.join));
            }
        }
        let received =
            transitions.iter().map(|(message, _)| message).filter(|message| message.direction == Direction::Receive);
        let senders: BTreeSet<_> = received.map(|message| (&message.peer, message.is_collective())).collect();
        if senders.len() > 1 && senders.iter().any(|(_, is_gather)| *is_gather) {
            return Err(MIXED_GATHER);
        }
        if senders.len() > 1 && has_prompt {
            return Err(MIXED_PROMPT);
        }
        transitions.sort();
        Ok(transitions)
    }

    fn single(&self, edge: &Edge) -> (Message, StateId) {
        let peer = self.network.role_name(edge.action.peer);
        let message = match split_member(peer).zip(split_member(&self.role.name)) {
            Some(((family, index), (_, own_index))) if index == own_index => {
                message(&edge.action, family, Scope::Partner)
            }
            _ => message(&edge.action, peer, Scope::Role),
        };
        (message, edge.to)
    }

    /// The multicast or gather that a fork stands for.
    fn collective(&self, fork: &Fork) -> Result<Message, Untyped> {
        let scope = if fork.quorum.is_some() { Scope::Quorum } else { Scope::Family };
        let mut messages = BTreeSet::new();
        let mut peers: BTreeSet<RoleId> = BTreeSet::new();
        for lane in &fork.lanes {
            let [Edge { action, to }] = &self.role.node(*lane).edges[..] else { return Err(LANES) };
            if !self.role.node(*to).is_final() {
                return Err(LANES);
            }
            messages.insert(message(action, declared_name(self.network.role_name(action.peer)), scope));
            peers.insert(action.peer);
        }
        let message = messages.pop_first().filter(|_| messages.is_empty()).ok_or(LANES)?;
        let family = self.network.family(&message.peer).ok_or(LANES)?;
        if peers.len() == family.members.len() { Ok(message) } else { Err(PART_OF_FAMILY) }
    }
}

fn message(action: &Action, peer: &str, scope: Scope) -> Message {
    let Action { direction, label, payload, .. } = action.clone();
    Message { direction, label, peer: peer.to_owned(), scope, payload }
}
