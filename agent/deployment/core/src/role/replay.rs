//! Tracks how many of its role's surviving events a restarted worker in mode `replay` has repeated.

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, Edge, StateId};

use super::monitor::Monitor;

/// A process that has done fewer events than stand.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    /// What the process has done, with what it was given as done.
    done: Base,
    state: StateId,
}

/// The next event that stands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recorded<'a> {
    pub(crate) edge: &'a Edge,
    /// Index of its message on the channel.
    pub(crate) index: u64,
}

impl Replay {
    /// For a process that starts at `base`; `None` if `base` is no known position of the role.
    pub(crate) fn new(monitor: &Monitor, base: u64) -> Option<Self> {
        let machine = monitor.machine()?;
        let done = monitor.history().at(machine, base).ok().filter(|done| done.position == base)?;
        let state = done.state.unwrap_or(machine.initial);
        Some(Replay { done, state })
    }

    /// The state that the process is in.
    pub(crate) fn state(&self) -> StateId {
        self.state
    }

    /// How many events the process has done.
    pub(crate) fn position(&self) -> u64 {
        self.done.position
    }

    /// What the process has to do next; `None` once it has done everything that stands.
    pub(crate) fn next<'a>(&self, monitor: &'a Monitor) -> Option<Recorded<'a>> {
        let edge = monitor.recorded(self.done.position, self.state)?;
        let counts = match edge.action.direction {
            Direction::Send => &self.done.sent,
            Direction::Receive => &self.done.received,
        };
        Some(Recorded { edge, index: counts.get(edge.action.peer) + 1 })
    }

    /// The process did the event.
    pub(crate) fn advance(&mut self, edge: &Edge) {
        match edge.action.direction {
            Direction::Send => self.done.sent.add(edge.action.peer),
            Direction::Receive => self.done.received.add(edge.action.peer),
        };
        self.state = edge.to;
        self.done.position += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rekindle_protocol::history::History;
    use rekindle_protocol::image::RoleId;

    use super::*;
    use crate::session::testing::ping_pong;

    #[test]
    fn the_cursor_walks_what_stands_and_counts_messages() {
        // A sends ping, receives pong, and again.
        let history = History::of(vec![0, 0, 0]);
        let monitor = Monitor::new(Arc::new(ping_pong()), RoleId(0), history).expect("a path");
        let mut replay = Replay::new(&monitor, 1).expect("a position");
        let mut seen = Vec::new();
        while let Some(next) = replay.next(&monitor) {
            seen.push((next.edge.action.label.clone(), next.index));
            let edge = next.edge.clone();
            replay.advance(&edge);
        }
        assert_eq!(seen, [("pong".to_owned(), 1), ("ping".to_owned(), 2)]);
        assert_eq!(replay.state(), monitor.state());
        assert!(Replay::new(&monitor, 4).is_none());
    }
}
