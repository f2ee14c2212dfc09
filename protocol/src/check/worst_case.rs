//! Check 9, progress, in the worst case: finds the roles that starve if a sender's choice inside a loop always takes the same branch.
//!
//! If no loop can repeat without a role that still has something to do, every role makes progress whatever is chosen,
//! and there is nothing to check. Otherwise each machine is rewritten to remember and repeat its choices, and the
//! system is explored again.

use std::collections::HashMap;

use super::safety::{Reporter, components as systems};
use super::system::crashes::crashing;
use super::system::explore::explore;
use super::wording::FindingFormatter;
use crate::components::{components, numbers};
use crate::diagnostics::Diagnostic;
use crate::global::{Global, NodeKind};
use crate::local::{Act, Local, LocalState, Move};
use crate::program::Program;

/// How many states a rewritten machine may have.
const MAX_STATES: usize = 20_000;
/// Maximum total number of choices that the states of a rewritten machine remember.
const MAX_COMMITMENTS: usize = 2_000_000;
/// Maximum number of stored configurations of the rewritten system.
const MAX_CONFIGURATIONS: usize = 100_000;

/// Reports roles that starve, and messages that are never received, in the worst case.
pub(super) fn check(program: &Program, global: &Global, locals: &[Local]) -> Vec<Diagnostic> {
    if global.nodes.iter().all(|node| !matches!(node.kind, NodeKind::Continue { .. })) {
        return Vec::new();
    }
    if !super::avoidance::some_role_can_be_avoided(global) {
        return Vec::new();
    }
    let mut reporter = Reporter::new(program, global, false);
    let rewritten: Option<Vec<Local>> = locals.iter().map(commit).collect();
    let Some(rewritten) = rewritten else {
        let what = "a role whose machine is too large if its choices always go the same way";
        return vec![
            FindingFormatter { program, global }.not_proved(what).hint("check with `--fair` if choices are fair"),
        ];
    };
    // Add crashes after the rewrite, because they are not choices.
    let rewritten = crashing(global, &rewritten);
    for system in systems(global, &rewritten) {
        let explored = explore(&system, MAX_CONFIGURATIONS);
        explored.traps.iter().for_each(|trap| reporter.trap(&system, trap));
        if explored.stopped.is_some() {
            reporter.bounded();
        }
    }
    reporter.findings
}

/// A choice point: a state, or a state of one part of a `par`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Choice {
    State(u32),
    Part(u32),
}

impl Choice {
    /// The choice that a move of a state belongs to.
    fn of(state: u32, moves: &LocalState, index: usize) -> Choice {
        moves.choices.get(index).map_or(Choice::State(state), |part| Choice::Part(*part))
    }
}

/// The branch taken at a choice, and the state in which it was first taken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Commitment {
    choice: Choice,
    act: Act,
    /// The move's target. `None` in a part of a `par`, where the target also depends on the other parts.
    to: Option<u32>,
    at: u32,
}

/// For each move of a state, whether it belongs to a choice between several sends.
fn chosen(number: u32, state: &LocalState) -> Vec<bool> {
    let mut choices: HashMap<Choice, (usize, bool)> = HashMap::new();
    for (index, step) in state.moves.iter().enumerate() {
        let (count, outputs) = choices.entry(Choice::of(number, state, index)).or_insert((0, true));
        *count += 1;
        *outputs &= step.act.kind.is_output();
    }
    let is_choice = |index| matches!(choices[&Choice::of(number, state, index)], (count, true) if count > 1);
    (0..state.moves.len()).map(is_choice).collect()
}

/// The machine that takes the same move whenever it comes back to a choice; `None` if it gets too large.
///
/// The role does not choose which part of a `par` goes first, so that counts as fair.
fn commit(machine: &Local) -> Option<Local> {
    let chosen: Vec<Vec<bool>> = (0u32..).zip(&machine.states).map(|(number, state)| chosen(number, state)).collect();
    if chosen.iter().flatten().all(|chosen| !chosen) {
        return Some(machine.clone());
    }
    // A state can be revisited as long as the run stays in its strongly connected component.
    let component = components_of(machine);
    let returns = |from: u32, to: u32| component[from as usize] == component[to as usize];
    let mut total = 0;
    let mut numbers: HashMap<(u32, Vec<Commitment>), u32> = HashMap::new();
    let mut order = vec![(machine.initial, Vec::new())];
    numbers.insert(order[0].clone(), 0);
    let mut states: Vec<LocalState> = Vec::new();
    while states.len() < order.len() {
        let (state, commitments) = order[states.len()].clone();
        let original = &machine.states[state as usize];
        let mut moves = Vec::with_capacity(original.moves.len());
        let mut choices = Vec::with_capacity(original.choices.len());
        for (index, step) in original.moves.iter().enumerate() {
            let choice = Choice::of(state, original, index);
            let to = matches!(choice, Choice::State(_)).then_some(step.to);
            let committed = commitments.iter().find(|commitment| commitment.choice == choice);
            if committed.is_some_and(|committed| (committed.act, committed.to) != (step.act, to)) {
                continue;
            }
            let kept = commitments.iter().filter(|commitment| returns(step.to, commitment.at)).copied();
            let fresh = chosen[state as usize][index] && committed.is_none() && returns(step.to, state);
            let mut after: Vec<Commitment> =
                kept.chain(fresh.then_some(Commitment { choice, act: step.act, to, at: state })).collect();
            after.sort_unstable();
            total += after.len() + 1;
            let fresh = u32::try_from(order.len()).ok()?;
            let to = *numbers.entry((step.to, after)).or_insert_with_key(|key| {
                order.push(key.clone());
                fresh
            });
            moves.push(Move { act: step.act, to });
            choices.extend(original.choices.get(index));
        }
        if order.len() > MAX_STATES || total > MAX_COMMITMENTS {
            return None;
        }
        states.push(LocalState { moves, numbers: original.numbers.clone(), choices, border: original.border });
    }
    Some(Local { initial: 0, states })
}

/// For each state, the number of its strongly connected component.
fn components_of(machine: &Local) -> Vec<u32> {
    let successors = |state: usize| machine.states[state].moves.iter().map(|step| step.to);
    numbers(machine.states.len(), &components(machine.states.len(), successors))
}
