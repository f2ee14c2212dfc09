//! Checks a role's sends and receives against its state machine.

use std::sync::Arc;

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Direction, Edge, Image, Machine, RoleId, State, StateId};
use rekindle_statemachine::command::FailureCause;
use rekindle_statemachine::limits::history_of;
use rekindle_statemachine::printable;

use super::load::Load;
use super::recent::{RecentEvents, RoleEvent};

/// Maximum length of the worker's action in a violation report. A label may be of any length.
const MAX_VIOLATION_CHARS: usize = 500;

/// The events of a role, and the state that they lead to.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    image: Arc<Image>,
    role: RoleId,
    history: History,
    recent: RecentEvents,
    state: StateId,
    /// Number of the last border passed.
    border: u64,
    /// How many known events there may be.
    most: usize,
    received_last: bool,
}

/// An event that the state allows: the index of its edge, and where it leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    edge: u16,
    to: StateId,
}

impl Monitor {
    /// For a role with these events; `None` if they are no path of its machine.
    pub(crate) fn new(image: Arc<Image>, role: RoleId, history: History) -> Option<Self> {
        let reached = history.at(image.machine(role)?, u64::MAX).ok()?;
        let state = history.state(image.machine(role)?).ok()?;
        let recent = RecentEvents::of(&history, image.machine(role)?)?;
        let most = history_of(&image, role);
        Some(Monitor { image, role, history, recent, state, border: reached.border, most, received_last: false })
    }

    /// Completed events, in order.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The newest events, at most so many.
    pub(crate) fn newest_events(&self, most: usize) -> Vec<RoleEvent> {
        self.machine().map_or_else(Vec::new, |machine| self.recent.events(machine, most))
    }

    /// Whether it does no more before the stable line rises: a recovery could not look at it.
    pub(crate) fn is_full(&self) -> bool {
        self.history.steps.len() >= self.most
    }

    /// How close the events since the stable line are to their limit.
    pub(crate) fn load(&self) -> Load {
        Load::of(self.history.steps.len() as u64, self.most)
    }

    /// Whether the last event was a receive. After a restart it is unknown, and counts as none.
    pub(crate) fn has_just_received(&self) -> bool {
        self.received_last
    }

    /// The last border at or before `position` whose sends `is_held` accepts, by receiver and index.
    pub(crate) fn last_border(&self, position: u64, is_held: impl Fn(RoleId, u64) -> bool) -> Option<Base> {
        let machine = self.machine()?;
        let (mut sent, mut last) = (self.history.base.sent.clone(), None);
        let mut state = self.history.base.state.unwrap_or(machine.initial);
        for (before, step) in (self.history.base.position..position).zip(&self.history.steps) {
            let Edge { action, to } = self.edges(state).get(usize::from(*step))?;
            if action.direction == Direction::Send && !is_held(action.peer, sent.add(action.peer)) {
                break;
            }
            state = *to;
            last = machine.is_border(state).then_some(before + 1).or(last);
        }
        self.history.at(machine, last?).ok()
    }

    /// Number of completed events.
    pub(crate) fn position(&self) -> u64 {
        self.history.position()
    }

    /// The state reached.
    pub(crate) fn state(&self) -> StateId {
        self.state
    }

    /// The machine that is followed.
    pub(crate) fn machine(&self) -> Option<&Machine> {
        self.image.machine(self.role)
    }

    /// Whether the role stands at a border of the protocol.
    pub(crate) fn is_at_border(&self) -> bool {
        self.machine().is_some_and(|machine| machine.is_border(self.state))
    }

    /// Number of the last border passed.
    pub(crate) fn border(&self) -> u64 {
        self.border
    }

    /// A message that is about to be received was sent under this border number: the role takes it over if it is behind.
    pub(crate) fn catch_up(&mut self, border: u64) {
        if border > self.border {
            self.border = border;
            let position = self.position();
            // It may have been taken over for another message that was looked at before.
            self.history.raised.pop_if(|(before, _)| *before == position);
            self.history.raised.push((position, border));
        }
    }

    /// Forgets the events before `position`.
    pub(crate) fn forget_before(&mut self, position: u64) {
        if let Some(machine) = self.image.machine(self.role) {
            let forgotten = self.history.forget_before(machine, position);
            debug_assert_eq!(forgotten, Ok(()), "the events of a role are a path of its machine");
        }
    }

    /// Whether there is nothing more to do.
    pub(crate) fn is_final(&self) -> bool {
        self.edges(self.state).is_empty()
    }

    /// What a state allows.
    pub(crate) fn edges(&self, state: StateId) -> &[Edge] {
        self.state_of(state).map_or(&[], |state| &state.edges)
    }

    /// Event number `position + 1` of the history, done in `state`.
    pub(crate) fn recorded(&self, position: u64, state: StateId) -> Option<&Edge> {
        let place = position.checked_sub(self.history.base.position)?;
        let step = self.history.steps.get(usize::try_from(place).ok()?)?;
        self.edges(state).get(usize::from(*step))
    }

    /// The event, if the current state allows it.
    pub(crate) fn find(&self, direction: Direction, peer: RoleId, label: &str) -> Option<Move> {
        let edges = (0u16..).zip(self.edges(self.state));
        let mut fitting = edges.filter(|(_, edge)| {
            edge.action.direction == direction && edge.action.peer == peer && edge.action.label == label
        });
        fitting.next().map(|(index, edge)| Move { edge: index, to: edge.to })
    }

    /// Whether the current state receives, from `from` if given.
    pub(crate) fn may_receive(&self, from: Option<RoleId>) -> bool {
        self.edges(self.state)
            .iter()
            .any(|edge| edge.action.direction == Direction::Receive && from.is_none_or(|peer| edge.action.peer == peer))
    }

    /// The event is done.
    pub(crate) fn apply(&mut self, event: Move) {
        self.history.steps.push(event.edge);
        if let Some(machine) = self.image.machine(self.role) {
            self.recent.push(event.edge, machine);
        }
        let edge = self.edges(self.state).get(usize::from(event.edge));
        self.received_last = edge.is_some_and(|edge| edge.action.direction == Direction::Receive);
        self.state = event.to;
        self.border += u64::from(self.is_at_border());
    }

    /// Name of a state.
    pub(crate) fn state_name(&self, state: StateId) -> &str {
        self.state_of(state).map_or("?", |state| &state.name)
    }

    /// The events that a state allows, `peer!label` or `peer?label`.
    pub(crate) fn next(&self, state: StateId) -> Vec<String> {
        self.edges(state).iter().map(|edge| self.image.event_text(&edge.action).to_string()).collect()
    }

    /// The worker did something else than what the current state allows.
    pub(crate) fn violation(&self, got: &str) -> FailureCause {
        self.violation_of(self.state, self.next(self.state), got)
    }

    /// The worker did something else than it was to.
    pub(crate) fn violation_of(&self, state: StateId, expected: Vec<String>, got: &str) -> FailureCause {
        let got = printable::excerpt(got, MAX_VIOLATION_CHARS);
        FailureCause::Violation { state: self.state_name(state).to_owned(), expected, got }
    }

    fn state_of(&self, state: StateId) -> Option<&State> {
        self.machine()?.state(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::testing::ping_pong;

    #[test]
    fn events_follow_the_machine() {
        let image = Arc::new(ping_pong());
        let (a, b) = (RoleId(0), RoleId(1));
        let mut monitor = Monitor::new(Arc::clone(&image), a, History::default()).expect("a path");
        assert!(monitor.find(Direction::Send, b, "pong").is_none());
        assert!(monitor.find(Direction::Receive, b, "ping").is_none());
        assert!(!monitor.may_receive(None));
        let ping = monitor.find(Direction::Send, b, "ping").expect("allowed");
        monitor.apply(ping);
        assert!(monitor.may_receive(None) && monitor.may_receive(Some(b)) && !monitor.may_receive(Some(a)));
        assert_eq!((monitor.position(), monitor.is_final()), (1, false));
        assert_eq!(
            monitor.violation("B!ping"),
            FailureCause::Violation { state: "2".into(), expected: vec!["B?pong".into()], got: "B!ping".into() }
        );
        let FailureCause::Violation { got, .. } = monitor.violation(&format!("B!\u{1b}[2J{}", "é".repeat(10_000)))
        else {
            panic!("no violation");
        };
        assert!(got.starts_with(r"B!\u{1b}[2Jéé") && got.chars().count() < 600, "{got}");
        let again = Monitor::new(Arc::clone(&image), a, monitor.history().clone()).expect("a path");
        assert_eq!(again.state(), monitor.state());
        assert!(Monitor::new(image, a, History::of(vec![7])).is_none());
    }
}
