//! Simulates a random failure-free run of a protocol, one event at a time, on which the analysis estimates the cost of crashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Deployment, RollbackDepth};
use crate::components::{components, numbers};
use crate::history::{Base, History};
use crate::image::{Action, Direction, Image, Machine, RoleId, StateId};
use crate::recovery::policy::Mode;
use crate::recovery::run::{Lost, RoleRun, Run};

/// Maximum number of messages in flight on a channel: a sender is not infinitely faster than its receiver.
const MAX_IN_FLIGHT: usize = 8;
/// A role that can repeat or leave a loop leaves it once in this many times, because a looping session spends most of
/// its time in the loop.
const LOOP_EXIT_ODDS: u64 = 64;

/// One simulated run of a protocol.
pub(super) struct Simulation<'a> {
    image: &'a Image,
    deployment: &'a Deployment,
    rng: Rng,
    roles: Vec<SimulatedRole>,
    /// The roles that can do an event now, in their order.
    enabled: Vec<RoleId>,
    /// Per role and state: its strongly connected component, which is the same for states on one loop.
    loops: Vec<Vec<u32>>,
    /// Whether the protocol has rounds.
    has_rounds: bool,
    /// By sender and receiver.
    channels: BTreeMap<(RoleId, RoleId), VecDeque<SentMessage<'a>>>,
}

struct SentMessage<'a> {
    label: &'a str,
    /// The sender's border number.
    border: u64,
}

#[derive(Default)]
struct SimulatedRole {
    history: History,
    place: Base,
    checkpoints: BTreeSet<u64>,
    /// The last border at which the role decided whether to checkpoint.
    decided: u64,
    /// The role's position at its last border.
    border_at: u64,
}

impl<'a> Simulation<'a> {
    pub(super) fn new(image: &'a Image, deployment: &'a Deployment, seed: u64) -> Self {
        let roles = image.roles.iter().map(|_| SimulatedRole::default()).collect();
        let (loops, has_rounds) =
            (image.machines.iter().map(loops).collect(), image.machines.iter().any(Machine::has_loop));
        let (rng, channels) = (Rng(seed), BTreeMap::new());
        let mut play = Simulation { image, deployment, rng, roles, enabled: Vec::new(), loops, has_rounds, channels };
        image.role_ids().for_each(|role| play.update_enabled(role));
        play
    }

    /// Lets a random role perform an event. Returns `false` if none can.
    pub(super) fn step(&mut self) -> bool {
        let Some(&role) = self.rng.one_of(&self.enabled) else { return false };
        let Some(edge) = self.choose(role, self.possible(role)) else { return false };
        let taken = self.machine(role).state(self.state(role)).and_then(|state| state.edges.get(usize::from(edge)));
        self.act(role, edge);
        // An event changes only its role and its channel.
        std::iter::once(role).chain(taken.map(|edge| edge.action.peer)).for_each(|role| self.update_enabled(role));
        true
    }

    fn update_enabled(&mut self, role: RoleId) {
        match (self.enabled.binary_search(&role), self.possible(role).is_empty()) {
            (Ok(at), true) => _ = self.enabled.remove(at),
            (Err(at), false) => self.enabled.insert(at, role),
            (Ok(_), false) | (Err(_), true) => {}
        }
    }

    fn choose(&mut self, role: RoleId, possible: Vec<u16>) -> Option<u16> {
        let (state, loops) = (self.state(role), &self.loops[role.index()]);
        let edges = self.machine(role).state(state).map_or(&[][..], |state| &state.edges);
        let goes_round = |edge: &u16| {
            edges.get(usize::from(*edge)).is_some_and(|edge| loops[edge.to.index()] == loops[state.index()])
        };
        let (round, on): (Vec<u16>, Vec<u16>) = possible.into_iter().partition(goes_round);
        let leaves = round.is_empty() || !on.is_empty() && self.rng.next().is_multiple_of(LOOP_EXIT_ODDS);
        self.rng.one_of(if leaves { &on } else { &round }).copied()
    }

    /// The work that `events` events of a role represent: microseconds if durations are known, otherwise events.
    pub(super) fn work(&self, role: RoleId, events: u64) -> u64 {
        let event = self.deployment.event_us.as_ref().and_then(|event_us| event_us.get(role.index()));
        events * event.copied().unwrap_or(1)
    }

    /// A role's current state.
    pub(super) fn state(&self, role: RoleId) -> StateId {
        self.roles[role.index()].place.state.unwrap_or(self.machine(role).initial)
    }

    /// Classifies a rollback of a role to `position`.
    pub(super) fn back(&self, role: RoleId, position: u64) -> RollbackDepth {
        let player = &self.roles[role.index()];
        // A role that rolls back to the start may simply not have reached its first checkpoint yet.
        let saved_since = player.place.border > 2 * self.deployment.checkpoint_every.max(1);
        if position == player.place.position {
            RollbackDepth::Nowhere
        } else if !self.has_rounds {
            if position > 0 { RollbackDepth::EarlierStep } else { RollbackDepth::Start }
        } else if position >= player.border_at {
            RollbackDepth::ThisRound
        } else if position > 0 || !saved_since {
            RollbackDepth::EarlierRound
        } else {
            RollbackDepth::Start
        }
    }

    /// The run so far, without failures.
    pub(super) fn run(&self) -> Run<'a> {
        let roles = self.roles.iter().zip(&self.deployment.roles).map(|(player, role)| {
            Some(RoleRun {
                history: player.history.clone(),
                mode: role.mode,
                checkpoints: player.checkpoints.clone(),
                fresh_at_borders: role.fresh_at_borders,
                failed: None,
                lost: Lost::default(),
            })
        });
        Run { image: self.image, retention: self.deployment.retention, roles: roles.collect() }
    }

    fn machine(&self, role: RoleId) -> &'a Machine {
        &self.image.machines[role.index()]
    }

    /// The edges that a role can take now.
    fn possible(&self, role: RoleId) -> Vec<u16> {
        let edges = self.machine(role).state(self.state(role)).map_or(&[][..], |state| &state.edges);
        let can = |action: &Action| match action.direction {
            Direction::Send => {
                self.channels.get(&(role, action.peer)).is_none_or(|channel| channel.len() < MAX_IN_FLIGHT)
            }
            Direction::Receive => {
                let next = self.channels.get(&(action.peer, role)).and_then(VecDeque::front);
                next.is_some_and(|message| message.label == action.label)
            }
        };
        (0..).zip(edges).filter(|(_, edge)| can(&edge.action)).map(|(number, _)| number).collect()
    }

    fn act(&mut self, role: RoleId, edge: u16) {
        let machine = self.machine(role);
        let state = self.state(role);
        let Some(taken) = machine.state(state).and_then(|state| state.edges.get(usize::from(edge))) else { return };
        let heard = match taken.action.direction {
            Direction::Send => None,
            Direction::Receive => self.channels.get_mut(&(taken.action.peer, role)).and_then(VecDeque::pop_front),
        };
        let saves = self.deployment.roles[role.index()].mode == Mode::Checkpoint;
        let every = self.deployment.checkpoint_every.max(1);
        let player = &mut self.roles[role.index()];
        let (position, border) = (player.place.position, player.place.border);
        let ahead = heard.map(|message| message.border).filter(|border| *border > player.place.border);
        // A role that can only receive, and does not checkpoint at every border, learns its border number when the
        // message arrives.
        if machine.is_border(state) {
            player.decide(ahead.unwrap_or(player.place.border), every, saves);
        }
        let raised: Vec<(u64, u64)> = ahead.map(|border| (position, border)).into_iter().collect();
        // Cannot fail, because the edge belongs to the machine.
        if player.place.append_steps(machine, &[edge], &raised).is_err() {
            return;
        }
        player.history.steps.push(edge);
        player.history.raised.extend(raised);
        if machine.is_border(taken.to) {
            player.border_at = player.place.position;
            let next = machine.state(taken.to).map_or(&[][..], |state| &state.edges);
            if every == 1 || next.iter().any(|edge| edge.action.direction == Direction::Send) {
                player.decide(player.place.border, every, saves);
            }
        }
        if taken.action.direction == Direction::Send {
            // The message carries the border number from before the send.
            let message = SentMessage { label: &taken.action.label, border };
            self.channels.entry((role, taken.action.peer)).or_default().push_back(message);
        }
    }
}

fn loops(machine: &Machine) -> Vec<u32> {
    let next = |state: usize| machine.states[state].edges.iter().map(|edge| edge.to.0);
    numbers(machine.states.len(), &components(machine.states.len(), next))
}

impl SimulatedRole {
    /// Decides whether to checkpoint, once per border.
    fn decide(&mut self, border: u64, every: u64, saves: bool) {
        if saves && border / every > self.decided / every {
            self.checkpoints.insert(self.place.position);
        }
        self.decided = self.decided.max(border);
    }
}

/// A seeded pseudo-random number generator (`SplitMix64` of Steele, Lea and Flood, 2014).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn one_of<'b, T>(&mut self, list: &'b [T]) -> Option<&'b T> {
        let count = u64::try_from(list.len()).ok().filter(|count| *count > 0)?;
        list.get(usize::try_from(self.next() % count).ok()?)
    }
}
