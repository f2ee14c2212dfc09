//! Finds the loop heads and the cycles of a role's state machine.

use crate::components::components;
use crate::local::Local;

/// The targets of back edges in a depth-first search from the initial state. Every cycle contains one.
pub(super) fn loop_heads(machine: &Local) -> Vec<bool> {
    #[derive(Clone, Copy, PartialEq)]
    enum Mark {
        New,
        Open,
        Done,
    }
    let mut heads = vec![false; machine.states.len()];
    let mut marks = vec![Mark::New; machine.states.len()];
    let mut frames = vec![(machine.initial as usize, 0usize)];
    marks[machine.initial as usize] = Mark::Open;
    while let Some((state, next)) = frames.last_mut() {
        let Some(step) = machine.states[*state].moves.get(*next) else {
            marks[*state] = Mark::Done;
            frames.pop();
            continue;
        };
        *next += 1;
        let to = step.to as usize;
        match marks[to] {
            Mark::New => {
                marks[to] = Mark::Open;
                frames.push((to, 0));
            }
            Mark::Open => heads[to] = true,
            Mark::Done => {}
        }
    }
    heads
}

/// The states of a machine that lie on a cycle.
pub(super) fn in_loops(machine: &Local) -> Vec<bool> {
    let mut looping = vec![false; machine.states.len()];
    let successors = |state: usize| machine.states[state].moves.iter().map(|step| step.to);
    for component in components(machine.states.len(), successors) {
        let alone = component.len() == 1 && !successors(component[0] as usize).any(|to| to == component[0]);
        for state in component {
            looping[state as usize] = !alone;
        }
    }
    looping
}
