//! Decides exactly whether a protocol is implementable: whether one state machine for each role can follow it. This check is for protocols
//! that are rejected while branches with a common prefix stay separate, or that are too large to be explored.
//!
//! Source: Li, Stutz, Wies, Zufferey, *Complete Multiparty Session Type Projection with Automata* (CAV 2023). Each
//! role's machine is made by the subset construction: each state is the set of protocol states that the role considers
//! possible. They implement the protocol exactly if each is
//!
//! * send valid: each send is possible from every protocol state in the set;
//! * receive valid: a message from one peer cannot arrive while the protocol is in a branch that expects another
//!   peer's;
//! * without mixed choice: no state may both send and receive.
//!
//! Then there is no reception error, deadlock or orphan message, over unbounded channels, and nothing has to be
//! explored.
//!
//! Without `--complete`, it decides only where merge-based projection is undefined too, or where the safety search
//! reaches its bound. It takes at most 4,000,000 steps, and its machines then run. It is undefined for `crash`
//! branches, where `--complete` searches the merged machines instead.

mod availability;
mod knowledge;
mod merge;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use crate::diagnostics::Diagnostic;
use crate::global::automaton::Automaton;
use crate::global::flow::Flow;
use crate::global::{Global, Role};
use crate::local::Local;
use crate::program::Program;
use knowledge::Knowledge;

/// Bounds the total size of the sets in one construction plus the events visited, and thus time and memory.
pub(super) const MAX_STEPS: usize = 4_000_000;

/// The result of the implementability check.
pub(super) enum Decision {
    /// The protocol is implementable, with this knowledge for each role.
    Implementable(Vec<Knowledge>),
    /// The protocol is not implementable.
    Not,
    /// The bound was reached while checking this role.
    Undecided(Role),
}

/// The remaining steps out of [`MAX_STEPS`].
#[derive(Debug)]
struct Budget(usize);

#[derive(Debug)]
struct BudgetExhausted;

impl Budget {
    fn spend(&mut self, steps: usize) -> Result<(), BudgetExhausted> {
        self.0 = self.0.checked_sub(steps).ok_or(BudgetExhausted)?;
        Ok(())
    }
}

/// A protocol in the form for which the check is defined.
pub(super) struct Implementability<'a> {
    program: &'a Program,
    global: &'a Global,
    flow: Flow,
    automaton: Automaton,
}

impl<'a> Implementability<'a> {
    /// `None` unless every choice is made by one role with distinct messages, and the protocol uses only messages,
    /// choices and loops.
    pub(super) fn of(program: &'a Program, global: &'a Global) -> Option<Self> {
        let flow = Flow::of(global);
        let automaton = Automaton::of(global, &flow, MAX_STEPS)?;
        Some(Implementability { program, global, flow, automaton })
    }

    /// Whether each interaction takes place in some run.
    pub(super) fn reaches_everything(&self) -> bool {
        let numbers = self.automaton.states.iter().flatten().map(|event| event.number);
        numbers.collect::<HashSet<u32>>().len() == self.global.interactions.len()
    }

    /// Whether merge-based projection is defined for every role. `false` also if the bound is reached.
    pub(super) fn merges(&self) -> bool {
        let mut budget = Budget(MAX_STEPS);
        self.global.role_ids().all(|role| {
            merge::is_defined(self.global, &self.flow, &self.automaton, role, &mut budget).is_ok_and(|defined| defined)
        })
    }

    /// Decides whether the protocol is implementable.
    pub(super) fn answer(&self) -> Decision {
        let mut budget = Budget(MAX_STEPS);
        let mut all = Vec::with_capacity(self.global.roles.len());
        for role in self.global.role_ids() {
            match self.role(role, &mut budget) {
                Ok(Some(knowledge)) => all.push(knowledge),
                Ok(None) => return Decision::Not,
                Err(BudgetExhausted) => return Decision::Undecided(role),
            }
        }
        Decision::Implementable(all)
    }

    fn role(&self, role: Role, budget: &mut Budget) -> Result<Option<Knowledge>, BudgetExhausted> {
        let knowledge = Knowledge::of(&self.automaton, role, budget)?;
        let valid = !knowledge.has_mixed_choice()
            && knowledge.is_send_valid(&self.automaton, budget)?
            && availability::is_receive_valid(&knowledge, &self.automaton, budget)?;
        Ok(valid.then_some(knowledge))
    }

    /// Reports roles of an implementable protocol that are left waiting, at the end or forever.
    pub(super) fn unfinished(&self, all: &[Knowledge]) -> Vec<Diagnostic> {
        progress::check(self.program, self.global, &self.automaton, all)
    }
}

/// The machines of the roles.
pub(super) fn machines(all: &[Knowledge]) -> Vec<Local> {
    all.iter().map(Knowledge::machine).collect()
}
