//! Computes the rows of a recovery table from who sends to whom alone, for protocols with too many configurations to explore.
//!
//! The result is sound and finite for every protocol. A role that rolls back can leave an orphan message with any role
//! that it ever sends to. Under `volatile` it also loses its mailbox, which affects any role that sends to it.

use std::collections::BTreeSet;

use crate::image::{Direction, Image, Machine, StateId};
use crate::recovery::policy::Retention;
use crate::recovery::table::rows::{Policy, Row};
use crate::recovery::table::undo::Granularity;

/// The largest machine for which a row considers the paths to the failed role's state.
const MAX_STATES: usize = 2_000;

/// The roles to which each role can send.
pub(super) struct SendGraph {
    sends: Vec<BTreeSet<usize>>,
}

impl SendGraph {
    pub(super) fn of(image: &Image) -> Self {
        let sends = |machine: &Machine| sends_before(machine, &machine.states.iter().map(|_| true).collect::<Vec<_>>());
        SendGraph { sends: image.machines.iter().map(sends).collect() }
    }

    /// A row that holds for every run.
    pub(super) fn row(
        &self,
        image: &Image,
        policy: &Policy,
        granularities: &[Granularity],
        role: usize,
        state: StateId,
    ) -> Row {
        let machine = &image.machines[role];
        let small = machine.states.len() <= MAX_STATES;
        let before = if small { leading_to(machine, state) } else { vec![true; machine.states.len()] };
        let volatile = policy.retention == Retention::Volatile;
        let mut moved = vec![false; granularities.len()];
        // Track which roles lose their mailbox, and which change position.
        let mut open = vec![role];
        let mut lost_mailbox = vec![false; granularities.len()];
        moved[role] = granularities[role] != Granularity::Fine;
        while let Some(next) = open.pop() {
            let mut reached = BTreeSet::new();
            if moved[next] && next == role && small {
                reached.extend(sends_before(machine, &before));
            } else if moved[next] {
                reached.extend(&self.sends[next]);
            }
            if volatile && !lost_mailbox[next] {
                lost_mailbox[next] = true;
                reached.extend((0..granularities.len()).filter(|&peer| self.sends[peer].contains(&next)));
            }
            for peer in reached {
                // Ignore a peer that is not a role of the protocol.
                if moved.get(peer) == Some(&false) {
                    moved[peer] = true;
                    open.push(peer);
                }
            }
        }
        let resumes = |other: usize| match (moved[other], granularities[other]) {
            (false, _) if other == role => BTreeSet::from([state]),
            (false, _) => BTreeSet::new(),
            (true, Granularity::Start) => BTreeSet::from([image.machines[other].initial]),
            (true, _) if other == role => states_where(&before),
            (true, _) => states_where(&vec![true; image.machines[other].states.len()]),
        };
        Row { roles: (0..granularities.len()).map(resumes).collect() }
    }
}

/// The roles to which a machine sends on its way into one of the given states.
fn sends_before(machine: &Machine, states: &[bool]) -> BTreeSet<usize> {
    let edges = machine.states.iter().flat_map(|state| &state.edges);
    edges
        .filter(|edge| edge.action.direction == Direction::Send && states.get(edge.to.index()) == Some(&true))
        .map(|edge| edge.action.peer.index())
        .collect()
}

/// For each state, whether `state` is reachable from it.
fn leading_to(machine: &Machine, state: StateId) -> Vec<bool> {
    let mut sources = vec![Vec::new(); machine.states.len()];
    for (from, edges) in machine.states.iter().map(|state| &state.edges).enumerate() {
        for edge in edges {
            if let Some(sources) = sources.get_mut(edge.to.index()) {
                sources.push(from);
            }
        }
    }
    let mut leads = vec![false; machine.states.len()];
    let mut open = vec![state.index()];
    while let Some(next) = open.pop() {
        if !std::mem::replace(&mut leads[next], true) {
            open.extend(&sources[next]);
        }
    }
    leads
}

fn states_where(chosen: &[bool]) -> BTreeSet<StateId> {
    (0u32..).zip(chosen).filter(|(_, chosen)| **chosen).map(|(state, _)| StateId(state)).collect()
}
