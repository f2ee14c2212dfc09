//! Gives each call of `patched()` a state of its own, in the machines from which typed roles are generated.
//!
//! After projection, a test may share its state with the messages of other branches. A typed role has to ask first, and then gets a state
//! with all the messages that the answer allows. Answers are not remembered, so that both blocks of a patch lead to the same state.

use std::collections::{BTreeSet, HashMap};

use super::machine::{Machine, Symbol};
use crate::local::determinise::{MAX_STATES, TooManyStates};
use crate::local::minimise::minimise;
use crate::local::{LocalState, Move};
use crate::syntax::names::Name;

type Moves = BTreeSet<Move<Symbol>>;

/// An equivalent machine in which a state with a test has no other steps.
pub(super) fn with_tests_first(machine: Machine) -> Result<Machine, TooManyStates> {
    let answers: BTreeSet<(Name, bool)> = machine.symbols().filter_map(answer).collect();
    if answers.is_empty() {
        return Ok(machine);
    }
    // A role that has no message with one answer does not exist with it, and need not ask.
    let known = answers.into_iter().filter(|(name, is_on)| !has_messages_without(&machine, (*name, *is_on)));
    let resolver = Resolver { machine: &machine, known: known.collect() };
    let mut order = vec![resolver.settled(resolver.moves(machine.initial).collect())];
    let mut numbers = HashMap::from([(order[0].clone(), 0)]);
    let mut states = Vec::new();
    while let Some(moves) = order.get(states.len()) {
        let mut state = LocalState::default();
        for (act, next) in resolver.successors(moves) {
            let to = *numbers.entry(resolver.settled(next)).or_insert_with_key(|next| {
                order.push(next.clone());
                u32::try_from(order.len() - 1).unwrap_or(u32::MAX)
            });
            state.border |= matches!(act, Symbol::Head(_));
            state.moves.push(Move { act, to });
        }
        state.settle();
        states.push(state);
        if order.len() > MAX_STATES {
            return Err(TooManyStates);
        }
    }
    Ok(without_idle_tests(minimise(&Machine { initial: 0, states })))
}

fn answer(symbol: Symbol) -> Option<(Name, bool)> {
    if let Symbol::Patch(name, is_on) = symbol { Some((name, is_on)) } else { None }
}

/// Whether the role can send or receive in a session that never gets this answer.
fn has_messages_without(machine: &Machine, excluded: (Name, bool)) -> bool {
    let mut seen = BTreeSet::from([machine.initial]);
    let mut open = vec![machine.initial];
    while let Some(state) = open.pop() {
        for step in machine.steps(state) {
            match answer(step.act) {
                None => return true,
                Some(given) if given != excluded && seen.insert(step.to) => open.push(step.to),
                Some(_) => {}
            }
        }
    }
    false
}

struct Resolver<'a> {
    machine: &'a Machine,
    /// The answers that the role has in every session in which it exists.
    known: Vec<(Name, bool)>,
}

impl Resolver<'_> {
    fn moves(&self, state: u32) -> impl Iterator<Item = Move<Symbol>> {
        self.machine.states[state as usize].moves.iter().copied()
    }

    /// Replaces the tests of one patch by the moves that follow an answer.
    fn answered(&self, moves: impl Iterator<Item = Move<Symbol>>, (name, is_on): (Name, bool)) -> Moves {
        let mut after = Moves::new();
        for step in moves {
            match answer(step.act) {
                Some(given) if given == (name, is_on) => after.extend(self.moves(step.to)),
                Some((other, _)) if other == name => {}
                _ => after.extend([step]),
            }
        }
        after
    }

    /// Applies the known answers.
    fn settled(&self, mut moves: Moves) -> Moves {
        let mut applied = Moves::new();
        let is_known = |step: &&Move<Symbol>| {
            answer(step.act).is_some_and(|(name, _)| self.known.iter().any(|(known, _)| *known == name))
        };
        while let Some(&step) = moves.iter().find(is_known) {
            moves.remove(&step);
            if answer(step.act).is_some_and(|given| self.known.contains(&given)) && applied.insert(step) {
                moves.extend(self.moves(step.to));
            }
        }
        moves
    }

    fn successors(&self, moves: &Moves) -> Vec<(Symbol, Moves)> {
        let is_head = |step: &Move<Symbol>| matches!(step.act, Symbol::Head(_));
        let Some((name, _)) = moves.iter().find_map(|step| answer(step.act)) else {
            let moves = Vec::from_iter(moves);
            let groups = moves.chunk_by(|one, next| one.act == next.act);
            return groups
                .map(|group| (group[0].act, group.iter().flat_map(|it| self.moves(it.to)).collect()))
                .collect();
        };
        let (heads, others): (Vec<_>, Vec<_>) = moves.iter().copied().partition(is_head);
        let tests =
            [true, false].map(|on| (Symbol::Patch(name, on), self.answered(others.iter().copied(), (name, on))));
        tests.into_iter().chain(heads.into_iter().map(|head| (head.act, Moves::new()))).collect()
    }
}

/// Removes the tests whose answer makes no difference to the role.
fn without_idle_tests(mut machine: Machine) -> Machine {
    for _ in 0..machine.states.len() {
        let idle = (0..).zip(&machine.states).find_map(|(id, _)| match machine.steps(id) {
            [off, on] if answer(off.act).is_some() && off.to == on.to && on.to != id => Some((id, on.to)),
            _ => None,
        });
        let Some((test, next)) = idle else { break };
        let next = machine.states[next as usize].clone();
        let state = &mut machine.states[test as usize];
        state.moves.retain(|step| answer(step.act).is_none());
        state.moves.extend(next.moves);
        state.border |= next.border;
        state.settle();
        machine = minimise(&machine);
    }
    machine
}
