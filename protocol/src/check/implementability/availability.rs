//! Checks receive validity, a condition for a protocol to be implementable: while a role should receive from one peer, no expected message
//! from another can arrive first.

use std::collections::{BTreeSet, HashSet};

use super::knowledge::Knowledge;
use super::{Budget, BudgetExhausted};
use crate::global::automaton::{Automaton, StateId};
use crate::global::{MessageId, Role};
use crate::local::{Act, ActKind};

/// Checks every set: where the role may receive from two peers, one peer's message must not be available after the
/// other's branch was taken.
pub(super) fn is_receive_valid(
    knowledge: &Knowledge,
    automaton: &Automaton,
    budget: &mut Budget,
) -> Result<bool, BudgetExhausted> {
    for set in &knowledge.sets {
        let receives: Vec<&Act> = set.moves.keys().filter(|act| act.kind == ActKind::Receive).collect();
        if receives.windows(2).all(|pair| pair[0].peer == pair[1].peer) {
            continue;
        }
        for (taken, known) in &set.moves {
            budget.spend(receives.len())?;
            for other in receives.iter().filter(|other| other.peer != taken.peer) {
                let racing = RacingMessage { from: other.peer, to: knowledge.role, message: other.message };
                if racing.is_available(automaton, &known.right_after, budget)? {
                    return Ok(false);
                }
            }
        }
    }
    Ok(true)
}

/// A message that may arrive at the wrong time.
struct RacingMessage {
    from: Role,
    to: Role,
    message: MessageId,
}

impl RacingMessage {
    /// Whether the message can reach the head of its channel after one of these states, while its receiver and every
    /// role that waits on a blocked role stay blocked.
    fn is_available(
        &self,
        automaton: &Automaton,
        after: &[StateId],
        budget: &mut Budget,
    ) -> Result<bool, BudgetExhausted> {
        let mut seen: HashSet<(StateId, BTreeSet<Role>)> = HashSet::new();
        let mut todo: Vec<(StateId, BTreeSet<Role>)> =
            after.iter().map(|state| (*state, BTreeSet::from([self.to]))).collect();
        while let Some((state, blocked)) = todo.pop() {
            if !seen.insert((state, blocked.clone())) {
                continue;
            }
            for event in &automaton.states[state as usize] {
                budget.spend(1 + blocked.len())?;
                if blocked.contains(&event.from) {
                    let mut more = blocked.clone();
                    more.insert(event.to);
                    todo.push((event.target, more));
                } else if (event.from, event.to) != (self.from, self.to) {
                    todo.push((event.target, blocked.clone()));
                } else if event.message == self.message {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
