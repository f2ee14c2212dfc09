//! Converts a global protocol to one automaton whose events are whole messages, for the check that the protocol is implementable.
//!
//! This is the form in which implementability is defined (Li, Stutz, Wies, Zufferey: *Complete Multiparty Session Type
//! Projection with Automata*, CAV 2023): in each state one role decides, and its events are told apart by receiver and
//! message.

use super::flow::Flow;
use super::{Global, MessageId, NodeId, NodeKind, Role};

/// A state of an [`Automaton`].
pub(crate) type StateId = u32;

/// A transition: one message, both sent and received, with its target state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Event {
    pub(crate) from: Role,
    pub(crate) to: Role,
    pub(crate) message: MessageId,
    pub(crate) target: StateId,
    /// The interaction's number, from 1.
    pub(crate) number: u32,
    pub(crate) node: NodeId,
}

/// A global protocol without silent steps. Invariant: state 0 is the start, and all states can be reached.
#[derive(Clone, Debug)]
pub(crate) struct Automaton {
    /// The events of each state; empty if the protocol has ended.
    pub(crate) states: Vec<Vec<Event>>,
    /// Per state: whether it is a border of the protocol.
    pub(crate) borders: Vec<bool>,
}

impl Event {
    /// Whether a role sends or receives here.
    pub(crate) fn involves(&self, role: Role) -> bool {
        self.from == role || self.to == role
    }
}

impl Automaton {
    /// Builds the automaton, with at most `limit` events. `None` unless the protocol has only plain messages, and in
    /// each state one role chooses between distinct messages.
    pub(crate) fn of(global: &Global, flow: &Flow, limit: usize) -> Option<Self> {
        let plain = |node: &super::Node| match node.kind {
            NodeKind::Message { crash, .. } => !crash,
            NodeKind::Choice { .. } | NodeKind::Rec { .. } | NodeKind::Continue { .. } => true,
            _ => false,
        };
        if !global.nodes.iter().all(plain) {
            return None;
        }
        let mut numbers = vec![StateId::MAX; flow.steps.len()];
        let mut order = vec![Flow::START];
        numbers[Flow::START as usize] = 0;
        let mut automaton = Automaton { states: Vec::new(), borders: Vec::new() };
        let mut silent = SilentClosure { seen: vec![u32::MAX; flow.steps.len()], stack: Vec::new() };
        let mut total = 0;
        while let Some(&point) = order.get(automaton.states.len()) {
            let mut events = silent.events(global, flow, point)?;
            for event in &mut events {
                let target = event.target as usize;
                if numbers[target] == StateId::MAX {
                    numbers[target] = StateId::try_from(order.len()).unwrap_or(StateId::MAX);
                    order.push(event.target);
                }
                event.target = numbers[target];
            }
            total += events.len();
            if total > limit || !decided(&mut events) {
                return None;
            }
            automaton.states.push(events);
            automaton.borders.push(flow.is_border(point));
        }
        Some(automaton)
    }
}

/// Sorts the events. Returns whether one role sends them all, and each message leads to one state.
fn decided(events: &mut Vec<Event>) -> bool {
    events.sort_unstable();
    events.dedup();
    events.windows(2).all(|pair| {
        let [one, other] = pair else { return true };
        one.from == other.from && (one.to, one.message) != (other.to, other.message)
    })
}

struct SilentClosure {
    /// Per point: the start of the last search that visited it.
    seen: Vec<u32>,
    stack: Vec<u32>,
}

impl SilentClosure {
    /// The events reachable from a point by silent steps; `None` if the protocol may also end there.
    fn events(&mut self, global: &Global, flow: &Flow, from: u32) -> Option<Vec<Event>> {
        let mut events = Vec::new();
        let mut over = false;
        self.stack.push(from);
        self.seen[from as usize] = from;
        while let Some(point) = self.stack.pop() {
            over |= point == Flow::END;
            for &(target, by) in &flow.steps[point as usize] {
                if let Some(node) = by {
                    if let NodeKind::Message { from, to, message, number, .. } = global.node(node).kind {
                        events.push(Event { from, to, message, target, number, node });
                    }
                } else if self.seen[target as usize] != from {
                    self.seen[target as usize] = from;
                    self.stack.push(target);
                }
            }
        }
        (events.is_empty() || !over).then_some(events)
    }
}
