//! Merge-based projection: decides whether a role that is not immediately notified of a choice has views of the
//! branches that merge into one local type.
//!
//! This is the full merge of multiparty session types. Receives from one peer are united by label; everything else must
//! be equal in all branches. `continue` stands for its loop, unfolded as often as needed. Equal events in two different
//! loops merge only if each is at the start of its loop, and never with an event outside of any loop.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::knowledge::{Closure, act};
use super::{Budget, BudgetExhausted};
use crate::global::automaton::{Automaton, Event, StateId};
use crate::global::flow::Flow;
use crate::global::{Global, NodeId, Role};
use crate::local::Act;

/// Whether the projection to a role is defined.
pub(super) fn is_defined(
    global: &Global,
    flow: &Flow,
    automaton: &Automaton,
    role: Role,
    budget: &mut Budget,
) -> Result<bool, BudgetExhausted> {
    let mut merger = Merger { global, flow, automaton, role, beginnings: HashMap::new() };
    let mut closure = Closure::over(automaton);
    let mut seen = BTreeSet::from([vec![0]]);
    let mut todo = vec![vec![0]];
    while let Some(start) = todo.pop() {
        let members = closure.of(automaton, role, &start, budget)?;
        let alternatives: Vec<NextEvents<'_>> =
            members.iter().filter_map(|member| merger.next_events(*member)).collect();
        budget.spend(alternatives.iter().map(Vec::len).sum())?;
        if !can_merge(role, &alternatives) {
            return Ok(false);
        }
        let mut common: BTreeMap<Act, Vec<&Event>> = BTreeMap::new();
        for event in alternatives.into_iter().flatten() {
            common.entry(act(role, event)).or_default().push(event);
        }
        for events in common.into_values() {
            if events.len() > 1 && !merger.loops_are_aligned(&events, budget)? {
                return Ok(false);
            }
            let mut start: Vec<StateId> = events.iter().map(|event| event.target).collect();
            start.sort_unstable();
            start.dedup();
            if seen.insert(start.clone()) {
                todo.push(start);
            }
        }
    }
    Ok(true)
}

/// The role's events in a protocol state in which it acts next; empty if the protocol has ended.
type NextEvents<'a> = Vec<&'a Event>;

/// Whether the role's next events can be merged: it receives from one peer, or does the same in each case.
fn can_merge(role: Role, alternatives: &[NextEvents<'_>]) -> bool {
    let Some((first, others)) = alternatives.split_first() else { return true };
    let receives_from =
        |next_events: &NextEvents<'_>| next_events.first().filter(|event| event.to == role).map(|event| event.from);
    let acts =
        |next_events: &NextEvents<'_>| next_events.iter().map(|event| act(role, event)).collect::<BTreeSet<Act>>();
    others.iter().all(|other| match receives_from(first) {
        Some(peer) => receives_from(other) == Some(peer),
        None => acts(first) == acts(other),
    })
}

struct Merger<'a> {
    global: &'a Global,
    flow: &'a Flow,
    automaton: &'a Automaton,
    role: Role,
    /// Per loop, the interactions of the role that may come first in it.
    beginnings: HashMap<NodeId, BTreeSet<NodeId>>,
}

impl<'a> Merger<'a> {
    fn next_events(&self, state: StateId) -> Option<NextEvents<'a>> {
        let events = &self.automaton.states[state as usize];
        let own: NextEvents<'a> = events.iter().filter(|event| event.involves(self.role)).collect();
        (!own.is_empty() || events.is_empty()).then_some(own)
    }

    /// Whether the events are positioned alike outside their common loops: all in no further loop, all at the start of
    /// one, or all later in one.
    fn loops_are_aligned(&mut self, events: &[&Event], budget: &mut Budget) -> Result<bool, BudgetExhausted> {
        let around = |event: &&Event| -> Vec<NodeId> {
            let mut loops: Vec<NodeId> = self.flow.loops_around(event.node).collect();
            loops.reverse();
            loops
        };
        let loops: Vec<Vec<NodeId>> = events.iter().map(around).collect();
        let shared = loops.iter().fold(loops[0].len(), |shared, other| {
            shared.min(loops[0].iter().zip(other).take_while(|(left, right)| left == right).count())
        });
        let mut places = BTreeSet::new();
        for (event, loops) in events.iter().zip(&loops) {
            let place = match loops.get(shared) {
                None => None,
                Some(&own) => Some(self.begins(own, event.node, budget)?),
            };
            places.insert(place);
        }
        Ok(places.len() == 1)
    }

    /// Whether interaction `node` can be the role's first event in the loop `own`.
    fn begins(&mut self, own: NodeId, node: NodeId, budget: &mut Budget) -> Result<bool, BudgetExhausted> {
        if !self.beginnings.contains_key(&own) {
            let beginning = self.beginning(own, budget)?;
            self.beginnings.insert(own, beginning);
        }
        Ok(self.beginnings[&own].contains(&node))
    }

    fn beginning(&self, own: NodeId, budget: &mut Budget) -> Result<BTreeSet<NodeId>, BudgetExhausted> {
        let mut first = BTreeSet::new();
        let mut seen = BTreeSet::from([self.flow.head(own)]);
        let mut todo = vec![self.flow.head(own)];
        while let Some(point) = todo.pop() {
            for &(target, by) in &self.flow.steps[point as usize] {
                budget.spend(1)?;
                match by {
                    Some(node) if self.global.takes_part(self.role, node) => {
                        first.insert(node);
                    }
                    _ if seen.insert(target) => todo.push(target),
                    _ => {}
                }
            }
        }
        Ok(first)
    }
}
