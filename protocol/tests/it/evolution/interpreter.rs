//! A plain interpreter of compiled protocols. It reads their data, and calls none of their methods.

use std::collections::{BTreeMap, HashSet, VecDeque};

use rekindle_protocol::image::{Action, Direction};
use rekindle_protocol::network::{Network, Node, Participant};

/// A sender waits while a channel holds this many messages.
pub(super) const CAPACITY: usize = 4;
const MAX_CONFIGURATIONS: usize = 30_000;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) node: u32,
    /// The fork that the role is in, and the node of each lane.
    pub(super) fork: Option<(usize, Vec<u32>)>,
}

/// An action with the state after it, and the senders whose next message is dropped.
pub(super) struct Move<'a> {
    pub(super) action: &'a Action,
    pub(super) to: State,
    pub(super) dropped: Vec<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Channel<'a> {
    pub(super) messages: Vec<(&'a str, &'a [String])>,
    /// The number of future messages to drop.
    pub(super) debt: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Configuration<'a> {
    pub(super) states: Vec<State>,
    /// By sender and receiver, without the idle ones.
    pub(super) channels: BTreeMap<(usize, usize), Channel<'a>>,
}

pub(super) fn node(role: &Participant, id: u32) -> &Node {
    &role.nodes[id as usize]
}

pub(super) fn is_final(role: &Participant, id: u32) -> bool {
    node(role, id).edges.is_empty() && node(role, id).forks.is_empty()
}

impl State {
    pub(super) fn at(node: u32) -> Self {
        State { node, fork: None }
    }

    /// Leaves a fork that is the node's only move, if all its lanes are at their start again.
    pub(super) fn simplified(self, role: &Participant) -> Self {
        let own = node(role, self.node);
        let is_fresh = |(_, lanes): &(usize, Vec<u32>)| own.forks[0].lanes.iter().map(|it| &it.0).eq(lanes);
        let is_back = own.edges.is_empty() && own.forks.len() == 1 && self.fork.as_ref().is_some_and(is_fresh);
        if is_back { State::at(self.node) } else { self }
    }

    /// The plain edges first, then those of the lanes in their order.
    pub(super) fn moves<'a>(&self, role: &'a Participant) -> Vec<Move<'a>> {
        let own = node(role, self.node);
        let edges = own.edges.iter().filter(|_| self.fork.is_none());
        let mut moves: Vec<_> =
            edges.map(|edge| Move { action: &edge.action, to: State::at(edge.to.0), dropped: Vec::new() }).collect();
        for (number, fork) in own.forks.iter().enumerate() {
            let lanes: Vec<u32> = match &self.fork {
                None => fork.lanes.iter().map(|lane| lane.0).collect(),
                Some((open, lanes)) if *open == number => lanes.clone(),
                Some(_) => continue,
            };
            for (lane, at) in lanes.iter().enumerate() {
                for edge in &node(role, *at).edges {
                    let mut lanes = lanes.clone();
                    lanes[lane] = edge.to.0;
                    let unfinished: Vec<u32> = lanes.iter().copied().filter(|at| !is_final(role, *at)).collect();
                    moves.push(if lanes.len() - unfinished.len() >= fork.quorum.map_or(lanes.len(), usize::from) {
                        let dropped = unfinished.iter().map(|at| usize::from(node(role, *at).edges[0].action.peer.0));
                        Move { action: &edge.action, to: State::at(fork.join.0), dropped: dropped.collect() }
                    } else {
                        let to = State { node: self.node, fork: Some((number, lanes)) }.simplified(role);
                        Move { action: &edge.action, to, dropped: Vec::new() }
                    });
                }
            }
        }
        moves
    }

    pub(super) fn may_rest(&self, role: &Participant) -> bool {
        let rests = |id: u32| is_final(role, id) || node(role, id).may_end;
        match &self.fork {
            None => rests(self.node),
            Some((fork, lanes)) => {
                rests(node(role, self.node).forks[*fork].join.0) && lanes.iter().all(|it| rests(*it))
            }
        }
    }
}

impl<'a> Configuration<'a> {
    pub(super) fn start(network: &Network) -> Self {
        let states = network.roles.iter().map(|role| State::at(role.initial.0)).collect();
        Configuration { states, channels: BTreeMap::new() }
    }

    /// `None` if the move receives a message that is not the first of its channel.
    pub(super) fn after(&self, role: usize, step: &Move<'a>) -> Option<Self> {
        let (peer, message) = (usize::from(step.action.peer.0), (step.action.label.as_str(), &step.action.payload[..]));
        let is_send = step.action.direction == Direction::Send;
        if !is_send && self.channels.get(&(peer, role))?.messages.first() != Some(&message) {
            return None;
        }
        let mut next = self.clone();
        next.states[role] = step.to.clone();
        if is_send {
            next.channels.entry((role, peer)).or_default().messages.push(message);
        } else {
            next.channels.entry((peer, role)).or_default().debt += 1;
        }
        for sender in &step.dropped {
            next.channels.entry((*sender, role)).or_default().debt += 1;
        }
        next.channels.retain(|_, channel| {
            let paid = channel.debt.min(channel.messages.len());
            channel.messages.drain(..paid);
            channel.debt -= paid;
            *channel != Channel::default()
        });
        Some(next)
    }

    pub(super) fn load(&self) -> usize {
        self.channels.values().map(|channel| channel.messages.len() + channel.debt).max().unwrap_or(0)
    }

    /// The configurations after one move of `role`, or of a role that could enable another of its moves. The moves of all other roles
    /// commute with these, so a search misses nothing if it takes them later.
    fn successors(&self, network: &'a Network, role: usize) -> Vec<Self> {
        let (mut roles, mut successors, mut done) = (vec![role], Vec::new(), 0);
        while let Some(&role) = roles.get(done) {
            done += 1;
            for step in self.states[role].moves(&network.roles[role]) {
                let peer = usize::from(step.action.peer.0);
                match self.after(role, &step) {
                    Some(next) if next.load() <= CAPACITY => successors.push(next),
                    None if self.has_message(peer, role) => {}
                    _ => {
                        for other in step.dropped.into_iter().chain([peer]) {
                            if !roles.contains(&other) {
                                roles.push(other);
                            }
                        }
                    }
                }
            }
        }
        successors
    }

    fn has_message(&self, from: usize, to: usize) -> bool {
        self.channels.get(&(from, to)).is_some_and(|channel| !channel.messages.is_empty())
    }

    /// All roles. Those with a message come first, which keeps the channels short.
    fn receivers_first(&self) -> impl Iterator<Item = usize> {
        let receivers = self.channels.iter().filter(|(_, it)| !it.messages.is_empty()).map(|((_, to), _)| *to);
        receivers.chain(0..self.states.len())
    }

    fn is_stuck(&self, network: &'a Network) -> bool {
        let roles = || self.states.iter().zip(&network.roles);
        let can_move = roles()
            .enumerate()
            .any(|(role, (state, machine))| state.moves(machine).iter().any(|it| self.after(role, it).is_some()));
        let has_ended = roles().all(|(state, machine)| state.may_rest(machine)) && self.channels.is_empty();
        !can_move && !has_ended
    }
}

pub(super) enum Explored {
    Safe,
    TooLarge,
    Fault(String),
}

/// Tries every run of the protocol, in one order of its independent moves.
pub(super) fn explore(network: &Network) -> Explored {
    let mut seen = HashSet::from([Configuration::start(network)]);
    let mut open = Vec::from_iter(seen.clone());
    while let Some(now) = open.pop() {
        let successors = now.receivers_first().map(|role| now.successors(network, role)).find(|it| !it.is_empty());
        if successors.is_none() && now.is_stuck(network) {
            return Explored::Fault(format!("a deadlock or a stray message at {now:?}"));
        }
        open.extend(successors.into_iter().flatten().filter(|next| seen.insert(next.clone())));
        if seen.len() > MAX_CONFIGURATIONS {
            return Explored::TooLarge;
        }
    }
    Explored::Safe
}

/// Whether the search finds a run of the protocol to this configuration.
pub(super) fn reaches<'a>(network: &'a Network, target: &Configuration<'a>) -> bool {
    let mut seen = HashSet::from([Configuration::start(network)]);
    let mut open = VecDeque::from_iter(seen.clone());
    while let Some(now) = open.pop_front().filter(|_| seen.len() <= MAX_CONFIGURATIONS) {
        if now == *target {
            return true;
        }
        // A role in another state than its target has to move.
        let successors = match now.receivers_first().find(|role| now.states[*role] != target.states[*role]) {
            Some(role) => now.successors(network, role),
            None => (0..now.states.len()).flat_map(|role| now.successors(network, role)).collect(),
        };
        open.extend(successors.into_iter().filter(|next| seen.insert(next.clone())));
    }
    false
}
