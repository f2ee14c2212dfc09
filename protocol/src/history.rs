//! Defines `History`, a role's sends and receives in a session: a path of its state machine, from the earliest position that is still kept.

use serde::{Deserialize, Serialize};

use crate::counts::Counts;
use crate::image::{Action, Direction, Machine, StateId};

/// The limit on positions, border numbers and message counts; a million events a second would take 285 years to reach
/// it. Higher values are rejected, so that counting never overflows.
pub const MAX_POSITION: u64 = 1 << 53;

/// The events that a role has completed: a [`Base`] that summarizes the early ones, followed by individual events.
///
/// An event is stored as the index of the edge taken from the state reached so far. Together with the [`Machine`], this
/// one small number determines the event's direction, peer, label and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct History {
    /// Where the known events begin.
    pub base: Base,
    /// Edge indices, first event first.
    pub steps: Vec<u16>,
    /// The points at which the role adopted a higher border number from a message, as (position of the event, border
    /// number). Ascending.
    pub raised: Vec<(u64, u64)>,
}

/// A position in a role's history, with the summary of earlier events that later ones need.
///
/// The default is the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Base {
    /// How many events precede it.
    pub position: u64,
    /// The state reached; `None` for the initial one.
    pub state: Option<StateId>,
    /// How many of the events before are sends, by receiver.
    pub sent: Counts,
    /// How many of them are receives, by sender.
    pub received: Counts,
    /// The number of the last border passed. It equals the count of borders passed, unless a message carried a higher number.
    pub border: u64,
}

impl History {
    /// A history from the start.
    pub fn of(steps: Vec<u16>) -> Self {
        History { steps, ..History::default() }
    }

    /// Whether the numbers are in range and sorted. Check this before using a history from an untrusted source.
    pub fn is_plausible(&self) -> bool {
        let is_near = |&(before, border): &(u64, u64)| before <= MAX_POSITION && border <= MAX_POSITION;
        self.base.is_plausible()
            && self.raised.iter().all(is_near)
            && self.raised.is_sorted_by(|one, next| one.0 < next.0)
    }

    /// Number of completed events: the current position.
    pub fn position(&self) -> u64 {
        self.base.position + self.steps.len() as u64
    }

    /// Drops every event past `position`, or past the base if that is later.
    pub fn truncate(&mut self, position: u64) {
        self.steps.truncate(usize::try_from(position.saturating_sub(self.base.position)).unwrap_or(usize::MAX));
        self.raised.retain(|(before, _)| *before < position);
    }

    /// The path in `machine`: each known event's action, and the state after it.
    ///
    /// Ends with an `Err` holding the position of the first step that is not an edge of the machine.
    pub fn walk<'a>(&'a self, machine: &'a Machine) -> Walk<'a> {
        let state = self.base.state.unwrap_or(machine.initial);
        Walk { machine, steps: self.steps.iter(), state, position: self.base.position, broken: false }
    }

    /// The state reached, or the position of the first step that the machine does not have.
    pub fn state(&self, machine: &Machine) -> Result<StateId, u64> {
        let mut state = self.base.state.unwrap_or(machine.initial);
        if machine.state(state).is_none() {
            return Err(self.base.position);
        }
        for step in self.walk(machine) {
            state = step?.1;
        }
        Ok(state)
    }

    /// The [`Base`] at `position`, or at the end if that comes first.
    ///
    /// The error is the position of the first step that is not an edge of the machine.
    pub fn at(&self, machine: &Machine, position: u64) -> Result<Base, u64> {
        let mut place = self.base.clone();
        let known = usize::try_from(position.saturating_sub(place.position)).unwrap_or(usize::MAX);
        place.append_steps(machine, &self.steps[..known.min(self.steps.len())], &self.raised)?;
        Ok(place)
    }

    /// Folds the events before `position` into the base.
    pub fn forget_before(&mut self, machine: &Machine, position: u64) -> Result<(), u64> {
        let base = self.at(machine, position)?;
        let forgotten = usize::try_from(base.position - self.base.position).unwrap_or(usize::MAX);
        self.steps.drain(..forgotten);
        self.raised.retain(|(before, _)| *before >= base.position);
        self.base = base;
        Ok(())
    }
}

impl Base {
    /// The same as [`History::is_plausible`].
    pub fn is_plausible(&self) -> bool {
        let counts = [&self.sent, &self.received];
        self.position <= MAX_POSITION
            && self.border <= MAX_POSITION
            && counts.iter().all(|counts| counts.is_sound() && counts.iter().all(|(_, count)| count <= MAX_POSITION))
    }

    /// Appends later events, with the border numbers adopted among them. The error is the position of the first step
    /// that is not an edge of the machine.
    pub fn append_steps(&mut self, machine: &Machine, steps: &[u16], raised: &[(u64, u64)]) -> Result<(), u64> {
        let mut raised = raised[raised.partition_point(|(before, _)| *before < self.position)..].iter().peekable();
        for step in steps {
            let state = machine.state(self.state.unwrap_or(machine.initial));
            let edge = state.and_then(|state| state.edges.get(usize::from(*step))).ok_or(self.position)?;
            if let Some((_, number)) = raised.next_if(|(before, _)| *before == self.position) {
                self.border = *number;
            }
            match edge.action.direction {
                Direction::Send => self.sent.add(edge.action.peer),
                Direction::Receive => self.received.add(edge.action.peer),
            };
            self.position += 1;
            self.state = Some(edge.to);
            self.border += u64::from(machine.is_border(edge.to));
        }
        Ok(())
    }
}

/// Iterator of [`History::walk`].
pub struct Walk<'a> {
    machine: &'a Machine,
    steps: std::slice::Iter<'a, u16>,
    state: StateId,
    position: u64,
    broken: bool,
}

impl<'a> Iterator for Walk<'a> {
    type Item = Result<(&'a Action, StateId), u64>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.broken {
            return None;
        }
        let step = usize::from(*self.steps.next()?);
        let edge = self.machine.state(self.state).and_then(|state| state.edges.get(step));
        let Some(edge) = edge else {
            self.broken = true;
            return Some(Err(self.position));
        };
        self.state = edge.to;
        self.position += 1;
        Some(Ok((&edge.action, edge.to)))
    }
}
