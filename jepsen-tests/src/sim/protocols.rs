//! Protocols for simulated sessions: random ones, and compiled ones with real borders.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use rekindle_protocol::image::{Direction, Image, Machine, RoleId};

use crate::schedule::SeededRng;

#[allow(dead_code, reason = "shared with the tests of the theory, which use all of it")]
#[path = "../../../protocol/tests/it/recovery/random.rs"]
mod random;

/// Name and source. Every loop has an exit that some role can choose.
const TEXTS: [(&str, &str); 6] = [
    ("Questions", include_str!("protocols/questions.scr")),
    ("Triangle", include_str!("protocols/triangle.scr")),
    ("Pipeline", include_str!("protocols/pipeline.scr")),
    ("Sometimes", include_str!("protocols/sometimes.scr")),
    ("Fork", include_str!("protocols/fork.scr")),
    ("Crawl", include_str!("../../../examples/deployment-files/crawler/crawler.scr")),
];

/// A random protocol must end within this many events.
const MAX_EVENTS: usize = 400;

/// A protocol, with the distance from each role's states to a final state.
#[derive(Clone, Debug)]
pub(super) struct Protocol {
    pub(super) image: Arc<Image>,
    /// Indexed by role and state; `u32::MAX` if no final state is reachable.
    ends: Vec<Vec<u32>>,
}

impl Protocol {
    /// Draws a protocol that can terminate.
    pub(super) fn draw(dice: &mut SeededRng) -> Self {
        if dice.below(2) == 0 {
            return Self::compiled(dice.below(TEXTS.len()));
        }
        for _ in 0..8 {
            let mut rng = random::Rng::new(dice.roll());
            let shape = random::Shape::random(&mut rng);
            let found = Protocol::of(Arc::new(random::protocol(&mut rng, shape)));
            if found.comes_to_an_end() {
                return found;
            }
        }
        Self::compiled(0)
    }

    /// Returns one of the compiled protocols.
    pub(super) fn compiled(number: usize) -> Self {
        static COMPILED: OnceLock<Vec<Protocol>> = OnceLock::new();
        let compile = |(name, text): &(&str, &str)| {
            let mut read = |path: &str| (path == "main.scr").then(|| (*text).to_owned());
            let program = rekindle_protocol::load("main.scr", &[], &mut read).expect("a protocol that is well written");
            let image = program.compile(None).unwrap_or_else(|report| panic!("{name}: {report:?}"));
            Protocol::of(Arc::new(image))
        };
        COMPILED.get_or_init(|| TEXTS.iter().map(compile).collect())[number % TEXTS.len()].clone()
    }

    pub(super) fn of(image: Arc<Image>) -> Self {
        let ends = image.machines.iter().map(distances).collect();
        Protocol { image, ends }
    }

    /// The number of events from a role's state to a final state.
    pub(super) fn distance(&self, role: RoleId, state: usize) -> u32 {
        self.ends[role.index()][state]
    }

    /// Whether the protocol terminates if every role takes the shortest path.
    fn comes_to_an_end(&self) -> bool {
        if self.ends.iter().flatten().any(|distance| *distance == u32::MAX) {
            return false;
        }
        let machines = &self.image.machines;
        let mut states: Vec<usize> = machines.iter().map(|machine| machine.initial.index()).collect();
        let mut channels: Vec<Vec<VecDeque<&str>>> = vec![vec![VecDeque::new(); states.len()]; states.len()];
        for _ in 0..MAX_EVENTS {
            let mut moved = false;
            for role in 0..states.len() {
                let edges = &machines[role].states[states[role]].edges;
                let next = edges.iter().filter(|edge| match edge.action.direction {
                    Direction::Send => true,
                    Direction::Receive => {
                        channels[edge.action.peer.index()][role].front() == Some(&edge.action.label.as_str())
                    }
                });
                let Some(edge) = next.min_by_key(|edge| self.ends[role][edge.to.index()]) else { continue };
                let peer = edge.action.peer.index();
                match edge.action.direction {
                    Direction::Send => channels[role][peer].push_back(&edge.action.label),
                    Direction::Receive => drop(channels[peer][role].pop_front()),
                }
                (states[role], moved) = (edge.to.index(), true);
            }
            if !moved {
                return states.iter().zip(machines).all(|(state, machine)| machine.states[*state].is_final());
            }
        }
        false
    }
}

/// The distance from each state to a final state.
fn distances(machine: &Machine) -> Vec<u32> {
    let mut far: Vec<u32> = machine.states.iter().map(|state| if state.is_final() { 0 } else { u32::MAX }).collect();
    loop {
        let mut changed = false;
        for (at, state) in machine.states.iter().enumerate() {
            let next = state.edges.iter().map(|edge| far[edge.to.index()].saturating_add(1)).min();
            if let Some(next) = next.filter(|next| *next < far[at]) {
                (far[at], changed) = (next, true);
            }
        }
        if !changed {
            return far;
        }
    }
}
