//! Makes a role's state machine deterministic, by the subset construction.

use std::collections::{HashMap, HashSet};

use super::minimise::minimise;
use super::{ActKind, Alphabet, Local, LocalState, Move};

/// How many states a determinised machine may have.
pub(crate) const MAX_STATES: usize = 1_000_000;

/// The limit on the total size of all subsets.
const MAX_MEMBERS: usize = 4_000_000;

/// The machine exceeded [`MAX_STATES`] or [`MAX_MEMBERS`].
#[derive(Debug)]
pub(crate) struct TooManyStates;

/// An equivalent machine in which no state has two moves with the same action. Each new state has the interaction
/// numbers of all states in its subset, and is a border if all of them are.
pub(crate) fn determinise<A: Alphabet>(machine: Local<A>) -> Result<Local<A>, TooManyStates> {
    let deterministic =
        machine.states.iter().all(|state| state.moves.windows(2).all(|pair| pair[0].act != pair[1].act));
    if deterministic {
        return Ok(machine);
    }
    // Minimise first: fewer states give fewer subsets.
    let machine = minimise(&machine);
    let mut subsets: HashMap<Vec<u32>, u32> = HashMap::new();
    let mut order = vec![vec![machine.initial]];
    subsets.insert(order[0].clone(), 0);
    let mut states = Vec::new();
    let mut members = 0;
    let mut next = 0;
    while next < order.len() {
        let mut targets: Vec<(A, u32)> = Vec::new();
        let members_are_borders = order[next].iter().all(|&member| machine.states[member as usize].border);
        let mut merged = LocalState { border: members_are_borders, ..LocalState::default() };
        for &member in &order[next] {
            let state = &machine.states[member as usize];
            targets.extend(state.moves.iter().map(|step| (step.act, step.to)));
            merged.describe(state);
        }
        targets.sort_unstable();
        targets.dedup();
        for group in targets.chunk_by(|left, right| left.0 == right.0) {
            let subset: Vec<u32> = group.iter().map(|(_, to)| *to).collect();
            let fresh = u32::try_from(order.len()).unwrap_or(u32::MAX);
            let to = *subsets.entry(subset).or_insert_with_key(|subset| {
                order.push(subset.clone());
                fresh
            });
            merged.moves.push(Move { act: group[0].0, to });
        }
        members += order[next].len();
        if order.len() > MAX_STATES || members > MAX_MEMBERS {
            return Err(TooManyStates);
        }
        merged.settle();
        states.push(merged);
        next += 1;
    }
    Ok(Local { initial: 0, states })
}

/// Whether the same events can lead to a state that sends and to one that does not, so that the role cannot know whether to send.
///
/// Takes as long as [`determinise`].
pub(crate) fn must_guess(machine: &Local) -> bool {
    let machine = minimise(machine);
    let moves = |state: &u32| &machine.states[*state as usize].moves;
    let sends = |state: &u32| moves(state).iter().any(|step| step.act.kind == ActKind::Send);
    let mut open = vec![vec![machine.initial]];
    let mut seen: HashSet<Vec<u32>> = open.iter().cloned().collect();
    while let Some(subset) = open.pop() {
        if subset.iter().any(sends) && !subset.iter().all(sends) {
            return true;
        }
        let mut steps: Vec<Move> = subset.iter().flat_map(moves).copied().collect();
        steps.sort_unstable();
        steps.dedup();
        let subsets = steps.chunk_by(|left, right| left.act == right.act);
        let subsets = subsets.map(|group| group.iter().map(|step| step.to).collect::<Vec<_>>());
        open.extend(subsets.filter(|subset| seen.insert(subset.clone())));
    }
    false
}
