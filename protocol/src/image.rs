//! Defines `Image`, a compiled protocol with one flat state machine for each role. The recovery analyses and the tools for deployment files
//! use it; apps run its extension, `Network`.
//!
//! Invariants
//! * `machines` is parallel to `roles`; a [`RoleId`] indexes both;
//! * every `to` and `initial` is an index into `states`;
//! * no two edges of a state have the same direction, peer and label; a state has both sends and receives only inside a `par`;
//! * a state without edges is final.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A role, as an index into [`Image::roles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RoleId(pub u16);

impl RoleId {
    /// The index as `usize`.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A state of one role's machine, as an index into [`Machine::states`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StateId(pub u32);

impl StateId {
    /// The index as `usize`.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// One checked global protocol with the machine of each of its roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Simple name of the global protocol.
    pub name: String,
    /// Role names in the order of declaration.
    pub roles: Vec<String>,
    /// The machine of each role, parallel to `roles`.
    pub machines: Vec<Machine>,
}

/// The communicating finite state machine (EFSM) of one role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The initial state.
    pub initial: StateId,
    /// All states.
    pub states: Vec<State>,
}

/// One state of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The numbers, in text order, of the next interactions: `3`, `3|5`, or `end`.
    pub name: String,
    /// The outgoing transitions.
    pub edges: Vec<Edge>,
    /// The role is at a border: between two statements of the protocol, or at the head of a loop. Every message that
    /// comes before it in the protocol is both sent and received before it. See `docs/internals/recovery.md`.
    pub border: bool,
}

/// A transition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edge {
    /// The event.
    pub action: Action,
    /// The state after it.
    pub to: StateId,
}

/// A send or a receive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Action {
    /// Send or receive.
    pub direction: Direction,
    /// The other role.
    pub peer: RoleId,
    /// The message label; may be empty.
    pub label: String,
    /// Payload type names.
    pub payload: Vec<String>,
}

/// Which way a message goes, seen from the role whose machine it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Direction {
    /// `peer!label`
    Send,
    /// `peer?label`
    Receive,
}

impl Direction {
    /// `!` or `?`.
    pub fn sign(self) -> char {
        match self {
            Direction::Send => '!',
            Direction::Receive => '?',
        }
    }
}

impl Image {
    /// All roles in order.
    pub fn role_ids(&self) -> impl Iterator<Item = RoleId> + use<> {
        (0..u16::try_from(self.roles.len()).unwrap_or(u16::MAX)).map(RoleId)
    }

    /// The role of that name.
    pub fn role(&self, name: &str) -> Option<RoleId> {
        let index = self.roles.iter().position(|role| role == name)?;
        u16::try_from(index).ok().map(RoleId)
    }

    /// The name of a role; `?` for one that is not of this protocol.
    pub fn role_name(&self, role: RoleId) -> &str {
        self.roles.get(role.index()).map_or("?", String::as_str)
    }

    /// The machine of a role.
    pub fn machine(&self, role: RoleId) -> Option<&Machine> {
        self.machines.get(role.index())
    }

    /// `peer!label` or `peer?label`.
    pub fn event_text(&self, action: &Action) -> impl fmt::Display + use<> {
        format!("{}{}{}", self.role_name(action.peer), action.direction.sign(), action.label)
    }
}

impl Machine {
    /// A state by its index.
    pub fn state(&self, id: StateId) -> Option<&State> {
        self.states.get(id.index())
    }

    /// Whether the state exists in this machine and is a border.
    pub fn is_border(&self, id: StateId) -> bool {
        self.state(id).is_some_and(|state| state.border)
    }

    /// Whether the machine has a cycle.
    pub fn has_loop(&self) -> bool {
        self.has_cycle(|_| false)
    }

    /// Whether the machine has a cycle that passes no border.
    pub fn has_loop_without_border(&self) -> bool {
        self.has_cycle(|state| state.border)
    }

    /// Whether the machine has a cycle that avoids the states for which `out` holds. Repeatedly removes states without
    /// successors; any that remain lead to a cycle.
    fn has_cycle(&self, out: impl Fn(&State) -> bool) -> bool {
        let edges = |state: &State| if out(state) { 0 } else { state.edges.len() };
        let mut waiting: Vec<usize> = self.states.iter().map(edges).collect();
        let mut before = vec![Vec::new(); self.states.len()];
        for (from, state) in self.states.iter().enumerate().filter(|(_, state)| !out(state)) {
            state.edges.iter().for_each(|edge| before[edge.to.index()].push(from));
        }
        let mut ends: Vec<usize> = (0..waiting.len()).filter(|&state| waiting[state] == 0).collect();
        let mut left = waiting.len();
        while let Some(state) = ends.pop() {
            left -= 1;
            for &from in &before[state] {
                waiting[from] -= 1;
                if waiting[from] == 0 {
                    ends.push(from);
                }
            }
        }
        left > 0
    }
}

impl State {
    /// Whether the role has nothing more to do here.
    pub fn is_final(&self) -> bool {
        self.edges.is_empty()
    }
}
