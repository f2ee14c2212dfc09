//! The second condition for moving a session to a new protocol: each checkpoint corresponds to one state of the new
//! machine.

use std::collections::{BTreeSet, HashSet};

use super::{Misfit, MisfitKind};
use crate::mutants::Mutant;
use crate::network::{Cursor, Participant, Transition};

/// Bounds the pairs of cursors that are compared, each weighted by its lanes.
const MAX_WORK: usize = 4_000_000;

/// The head of the loop with the same label, or else the only state that the traces of the old state reach.
pub(super) fn place(old: &Participant, new: &Participant, checkpoint: &Cursor) -> Result<Cursor, Misfit> {
    if old == new {
        return Ok(checkpoint.clone());
    }
    if new.is_retired() {
        return Ok(Cursor::at(new.initial));
    }
    let head = checkpoint.head(old);
    let labels = old.loops.iter().filter(|(_, node)| Some(**node) == head);
    let mut places: BTreeSet<Cursor> =
        labels.filter_map(|(label, _)| new.loops.get(label).copied()).map(Cursor::at).collect();
    if places.len() != 1 {
        places = reached(old, new, &checkpoint.normalized(old)).unwrap_or_default();
    }
    let misfit = |text| Misfit::new(new, MisfitKind::Checkpoint, text);
    let first = places.pop_first().ok_or_else(|| misfit("has a checkpoint with no place in the new protocol"))?;
    if !places.is_empty() && !Mutant::FitGuessesPlace.is_injected() {
        return Err(misfit("has a checkpoint with several possible places in the new protocol"));
    }
    Ok(first)
}

/// The new cursors after the traces that lead to `target` in the old machine. `None` if there are too many to try.
fn reached(old: &Participant, new: &Participant, target: &Cursor) -> Option<BTreeSet<Cursor>> {
    let start = (Cursor::at(old.initial), Cursor::at(new.initial));
    let mut seen = HashSet::from([start.clone()]);
    let mut open = vec![start];
    let mut places = BTreeSet::new();
    let mut work = MAX_WORK;
    while let Some((before, other)) = open.pop() {
        if before == *target {
            places.insert(other.clone());
        }
        for transition in in_one_order(old, &before, target) {
            let action = &transition.edge.action;
            let same = other.find(new, action.direction, action.peer, &action.label);
            let Some(same) = same.filter(|same| same.edge.action.payload == action.payload) else { continue };
            let (mut after, mut other) = (before.clone(), other.clone());
            after.take(old, transition);
            other.take(new, same);
            work = work.checked_sub(1 + after.lanes().len())?;
            let pair = (after.normalized(old), other.normalized(new));
            if seen.insert(pair.clone()) {
                open.push(pair);
            }
        }
    }
    Some(places)
}

/// The transitions to follow. Lanes are independent, so it suffices to advance the first that is unfinished, and the first that
/// differs from the target's.
pub(super) fn in_one_order<'a>(old: &'a Participant, cursor: &Cursor, target: &Cursor) -> Vec<Transition<'a>> {
    let mut transitions: Vec<Transition<'a>> = cursor.transitions(old).collect();
    let mut wanted = BTreeSet::new();
    for lanes in transitions.chunk_by(|one, next| one.lane().unzip().0 == next.lane().unzip().0) {
        let differs = |transition: &&Transition<'_>| {
            transition.lane().is_some_and(|(fork, lane)| {
                let own = if cursor.lanes().is_empty() {
                    &old.node(cursor.state()).forks[fork].lanes
                } else {
                    cursor.lanes()
                };
                let lane = usize::from(lane);
                cursor.state() == target.state() && target.lanes().get(lane).is_some_and(|at| *at != own[lane])
            })
        };
        wanted.insert(lanes[0].lane());
        wanted.extend(lanes.iter().find(differs).map(Transition::lane));
    }
    transitions.retain(|transition| wanted.contains(&transition.lane()));
    transitions
}
