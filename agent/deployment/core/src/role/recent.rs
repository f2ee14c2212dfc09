//! Keeps a role's newest events for display, including those that no recovery needs any more.

use std::collections::VecDeque;

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Direction, Machine, RoleId};
use rekindle_statemachine::printable;

/// Events that are kept.
const MAX_EVENTS: usize = 256;
/// Maximum length of a reported label.
const MAX_LABEL_CHARS: usize = 100;

/// The most recent events of a role, including those before the stable line.
#[derive(Clone, Debug)]
pub(crate) struct RecentEvents {
    /// Where the events begin.
    base: Base,
    steps: VecDeque<u16>,
}

/// A message that a role has sent or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleEvent {
    /// Its number among the events of the role, from 1.
    pub position: u64,
    /// Whether it was sent or received.
    pub direction: Direction,
    /// The other role.
    pub peer: RoleId,
    /// What kind of message.
    pub label: String,
    /// Its number on the channel, from 1.
    pub message: u64,
}

impl RecentEvents {
    /// The end of a history; `None` if that is no path of the machine.
    pub(crate) fn of(history: &History, machine: &Machine) -> Option<Self> {
        let first = history.steps.len().saturating_sub(MAX_EVENTS);
        let base = history.at(machine, history.base.position + first as u64).ok()?;
        Some(RecentEvents { base, steps: history.steps[first..].iter().copied().collect() })
    }

    /// One more event.
    pub(crate) fn push(&mut self, step: u16, machine: &Machine) {
        self.steps.push_back(step);
        if self.steps.len() > MAX_EVENTS
            && let Some(oldest) = self.steps.pop_front()
        {
            let passed = self.base.append_steps(machine, &[oldest], &[]);
            debug_assert_eq!(passed, Ok(()), "the events of a role are a path of its machine");
        }
    }

    /// The newest ones, at most so many, in their order.
    pub(crate) fn events(&self, machine: &Machine, most: usize) -> Vec<RoleEvent> {
        let mut place = self.base.clone();
        let mut events = Vec::new();
        for step in &self.steps {
            let state = machine.state(place.state.unwrap_or(machine.initial));
            let edge = state.and_then(|state| state.edges.get(usize::from(*step)));
            let Some(action) = edge.map(|edge| &edge.action) else { break };
            if place.append_steps(machine, &[*step], &[]).is_err() {
                break;
            }
            let counts = if action.direction == Direction::Send { &place.sent } else { &place.received };
            events.push(RoleEvent {
                position: place.position,
                direction: action.direction,
                peer: action.peer,
                label: printable::excerpt(&action.label, MAX_LABEL_CHARS),
                message: counts.get(action.peer),
            });
        }
        events.split_off(events.len().saturating_sub(most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::testing::ping_pong;

    #[test]
    fn the_newest_events_are_known_whatever_is_forgotten() {
        let image = ping_pong();
        let machine = &image.machines[0];
        // A sends ping and receives pong, again and again.
        let mut history = History::of(vec![0; 3]);
        let mut recent = RecentEvents::of(&history, machine).expect("a path");
        let event = |position, direction, label: &str, message| {
            let (peer, label) = (RoleId(1), label.to_owned());
            RoleEvent { position, direction, peer, label, message }
        };
        let third = event(3, Direction::Send, "ping", 2);
        assert_eq!(recent.events(machine, 2), [event(2, Direction::Receive, "pong", 1), third.clone()]);
        history.forget_before(machine, 2).expect("a path");
        assert_eq!(RecentEvents::of(&history, machine).expect("a path").events(machine, 9), [third]);
        for _ in 0..2 * MAX_EVENTS {
            recent.push(0, machine);
        }
        let events = recent.events(machine, usize::MAX);
        assert_eq!(events.len(), MAX_EVENTS);
        let last = 2 * MAX_EVENTS as u64 + 3;
        assert_eq!(events.last(), Some(&event(last, Direction::Send, "ping", last.div_ceil(2))));
    }
}
