//! Builds a role's non-deterministic state machine during projection, and determinises it. Silent moves replace the interactions in which
//! the role takes no part.

use std::collections::{HashMap, HashSet};

use super::machine::{Machine, Symbol};
use crate::global::NodeId;
use crate::local::determinise::{TooManyStates, determinise};
use crate::local::minimise::minimise;
use crate::local::{Act, LocalState, Move};

pub(super) struct Nfa {
    states: Vec<State>,
    heads: HashMap<NodeId, u32>,
    /// The number of moves added so far, excluding those that encode facts.
    steps: usize,
    /// The outermost loop that a `continue` in the innermost open loop targets. An outer loop has a smaller id.
    continued: NodeId,
    /// For each runtime-taken branch: the state of the choice, the first state of the branch, and its key.
    pub(super) triggered: Vec<(u32, u32, (NodeId, usize))>,
}

#[derive(Default)]
struct State {
    moves: Vec<Move<Symbol>>,
    silent: Vec<u32>,
    border: bool,
}

/// A loop that is being projected, with the values that `steps` and `continued` had when it was opened.
pub(super) struct OpenLoop {
    pub(super) head: u32,
    id: NodeId,
    steps: usize,
    continued: NodeId,
}

impl Nfa {
    pub(super) const START: u32 = 0;
    pub(super) const END: u32 = 1;
    /// The target of the moves that encode facts about a state.
    const SINK: u32 = 2;

    pub(super) fn new() -> Self {
        let states = (0..3).map(|_| State { border: true, ..State::default() }).collect();
        let mut nfa = Nfa { states, heads: HashMap::new(), steps: 0, continued: NodeId::MAX, triggered: Vec::new() };
        nfa.mark(Nfa::END, Symbol::End);
        nfa
    }

    /// The machine of a lane with one action.
    pub(super) fn single(act: Act) -> Machine {
        let state = |moves| LocalState { moves, border: true, ..LocalState::default() };
        let (acts, ends) = (Move { act: Symbol::Act(act), to: Nfa::END }, Move { act: Symbol::End, to: Nfa::SINK });
        Machine { initial: Nfa::START, states: vec![state(vec![acts]), state(vec![ends]), state(Vec::new())] }
    }

    pub(super) fn state(&mut self) -> u32 {
        self.states.push(State::default());
        u32::try_from(self.states.len() - 1).unwrap_or(u32::MAX)
    }

    /// Adds a move to a new state.
    pub(super) fn step(&mut self, from: u32, act: Symbol) -> u32 {
        let to = self.state();
        self.states[from as usize].moves.push(Move { act, to });
        self.steps += 1;
        to
    }

    pub(super) fn mark(&mut self, state: u32, fact: Symbol) {
        self.states[state as usize].moves.push(Move { act: fact, to: Nfa::SINK });
    }

    pub(super) fn skip(&mut self, from: u32, to: u32) {
        self.states[from as usize].silent.push(to);
    }

    pub(super) fn make_border(&mut self, state: u32) {
        self.states[state as usize].border = true;
    }

    pub(super) fn open_loop(&mut self, id: NodeId, entry: u32, named: bool) -> OpenLoop {
        let head = self.state();
        self.make_border(head);
        self.skip(entry, head);
        self.heads.insert(id, head);
        if named {
            self.mark(head, Symbol::Head(id));
        }
        OpenLoop { head, id, steps: self.steps, continued: std::mem::replace(&mut self.continued, NodeId::MAX) }
    }

    pub(super) fn head(&self, id: NodeId) -> Option<u32> {
        self.heads.get(&id).copied()
    }

    pub(super) fn repeat(&mut self, from: u32, target: NodeId) {
        self.continued = self.continued.min(target);
        self.skip(from, self.heads.get(&target).copied().unwrap_or(from));
    }

    /// The state after a loop whose body ends in `exit`. A role that takes no part in an endless loop continues after it.
    pub(super) fn close_loop(&mut self, open: &OpenLoop, exit: Option<u32>) -> Option<u32> {
        let uninvolved = self.steps == open.steps && self.continued >= open.id;
        self.continued = self.continued.min(open.continued);
        let last = exit.or(uninvolved.then_some(open.head))?;
        let after = self.state();
        self.skip(last, after);
        Some(after)
    }

    /// Whether a state is a border, or reaches one through silent moves only, whatever the other roles choose.
    pub(super) fn is_border(&self, state: u32) -> bool {
        let (mut open, mut seen) = (vec![state], HashSet::new());
        while let Some(id) = open.pop() {
            let State { moves, silent, border } = &self.states[id as usize];
            if !border && !moves.is_empty() {
                return false;
            }
            if !border && seen.insert(id) {
                open.extend(silent);
            }
        }
        true
    }

    /// The moves of all states that `state` reaches silently, sorted and deduplicated.
    pub(super) fn closure(&self, state: u32) -> Vec<Move<Symbol>> {
        let (mut open, mut seen, mut moves) = (vec![state], HashSet::from([state]), Vec::new());
        while let Some(id) = open.pop() {
            let state = &self.states[id as usize];
            moves.extend_from_slice(&state.moves);
            open.extend(state.silent.iter().filter(|next| seen.insert(**next)));
        }
        moves.sort_unstable();
        moves.dedup();
        moves
    }

    /// Follows a chain of states that have only one silent move, and returns its end. Otherwise each state of the chain
    /// would get a copy of the last one's moves.
    fn forwarded(&self, mut id: u32) -> u32 {
        while let State { moves, silent, border: false } = &self.states[id as usize]
            && let ([], [only]) = (&moves[..], &silent[..])
            && *only != id
        {
            id = *only;
        }
        id
    }

    pub(super) fn deterministic(&self) -> Result<Machine, TooManyStates> {
        let mut numbers = HashMap::from([(Nfa::START, 0)]);
        let mut order = vec![Nfa::START];
        let mut states = Vec::new();
        while let Some(&id) = order.get(states.len()) {
            let mut state = LocalState { moves: self.closure(id), border: self.is_border(id), ..LocalState::default() };
            for step in &mut state.moves {
                step.to = *numbers.entry(self.forwarded(step.to)).or_insert_with_key(|to| {
                    order.push(*to);
                    u32::try_from(order.len() - 1).unwrap_or(u32::MAX)
                });
            }
            state.settle();
            states.push(state);
        }
        Ok(minimise(&determinise(Machine { initial: 0, states })?))
    }
}
