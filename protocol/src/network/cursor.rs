//! The protocol monitor: tracks a role's position in its state machine, and the transitions that it may take next.

use serde::{Deserialize, Serialize};

use super::stranded::{CrashPath, IsSilent};
use super::{Fallback, Fork, Participant};
use crate::image::{Direction, Edge, RoleId, StateId};

/// A role's position in its machine. Every method must be given the role for which the cursor was created.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Cursor {
    node: StateId,
    open: Option<Box<OpenFork>>,
}

/// A fork of the cursor's node that the role has entered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct OpenFork {
    fork: usize,
    lanes: Vec<StateId>,
    finished: usize,
}

/// An edge that a cursor can take.
#[derive(Clone, Copy, Debug)]
pub struct Transition<'a> {
    pub edge: &'a Edge,
    /// The fork and the lane that it is in.
    lane: Option<(usize, u16)>,
}

impl Transition<'_> {
    pub fn is_in_lane(&self) -> bool {
        self.lane.is_some()
    }

    /// The indices of its fork and its lane.
    pub(crate) fn lane(&self) -> Option<(usize, u16)> {
        self.lane
    }
}

impl Cursor {
    pub fn at(node: StateId) -> Self {
        Cursor { node, open: None }
    }

    /// The current node; `None` while the role is inside a fork.
    pub fn node(&self) -> Option<StateId> {
        self.open.is_none().then_some(self.node)
    }

    /// The current node or, inside a fork, the node that owns the fork.
    pub fn state(&self) -> StateId {
        self.node
    }

    /// Like [`Cursor::node`], but also returns the node from inside a fork if the fork is its only transition and every
    /// lane is back at its start, because the role then has the same options as at the node.
    pub fn head(&self, role: &Participant) -> Option<StateId> {
        let node = role.node(self.node);
        let is_back =
            |open: &OpenFork| node.edges.is_empty() && matches!(&node.forks[..], [it] if it.lanes == open.lanes);
        self.open.as_deref().is_none_or(is_back).then_some(self.node)
    }

    /// The same position, outside its fork if [`Cursor::head`] allows that.
    pub(crate) fn normalized(&self, role: &Participant) -> Cursor {
        self.head(role).map_or_else(|| self.clone(), Cursor::at)
    }

    /// The node of each lane; empty outside a fork.
    pub(crate) fn lanes(&self) -> &[StateId] {
        self.open.as_ref().map_or(&[], |open| &open.lanes)
    }

    /// Whether the other methods can be given this role.
    pub(crate) fn is_of(&self, role: &Participant) -> bool {
        let is_known = |open: &OpenFork| {
            role.node(self.node).forks.get(open.fork).is_some_and(|fork| fork.lanes.len() == open.lanes.len())
        };
        self.open.as_deref().is_none_or(is_known)
    }

    /// Whether the role is inside a fork of `node`, and a lane that involves `peer` is not at its start.
    pub fn is_mid_lane(&self, role: &Participant, node: StateId, peer: RoleId) -> bool {
        let Some(((_, fork), open)) = self.forks(role).next().zip(self.open.as_ref()) else { return false };
        self.node == node && fork.lanes_with(peer).map(usize::from).any(|lane| open.lanes[lane] != fork.lanes[lane])
    }

    pub fn is_final(&self, role: &Participant) -> bool {
        role.node(self.node).is_final()
    }

    /// Whether the session may end with the role here.
    pub fn may_end(&self, role: &Participant) -> bool {
        let rests = |id: &StateId| role.node(*id).may_end || role.node(*id).is_final();
        match self.forks(role).next().zip(self.open.as_ref()) {
            Some(((_, fork), open)) => rests(&fork.join) && open.lanes.iter().all(rests),
            None => rests(&self.node),
        }
    }

    /// Whether the role can only receive `crash` from now on, and never reach its end.
    pub fn is_stranded(&self, role: &Participant, is_silent: IsSilent<'_>) -> bool {
        let Some(((_, fork), open)) = self.forks(role).next().zip(self.open.as_ref()) else {
            return role.is_stranded_at(self.node, is_silent);
        };
        role.crash_paths(&open.lanes, is_silent)
            .is_some_and(|lanes| lanes == CrashPath::Loops || role.is_stranded_at(fork.join, is_silent))
    }

    pub fn fallbacks<'a>(&self, role: &'a Participant) -> &'a [Fallback] {
        self.node().map_or(&[], |node| &role.node(node).fallbacks)
    }

    /// All transitions that the role may take next.
    pub fn transitions<'a>(&self, role: &'a Participant) -> impl Iterator<Item = Transition<'a>> {
        let lanes = self.forks(role).flat_map(move |(at, fork)| {
            (0..).zip(&fork.lanes).flat_map(move |(lane, _)| self.in_lane(role, (at, fork), lane))
        });
        self.plain(role).chain(lanes)
    }

    /// The transitions that the role may take next with one peer. The cost does not grow with the number of lanes.
    pub fn transitions_with<'a>(&self, role: &'a Participant, peer: RoleId) -> impl Iterator<Item = Transition<'a>> {
        let lanes = self.forks(role).flat_map(move |(at, fork)| {
            fork.lanes_with(peer).flat_map(move |lane| self.in_lane(role, (at, fork), lane))
        });
        self.plain(role).chain(lanes).filter(move |transition| transition.edge.action.peer == peer)
    }

    /// The sends that a client can make for an external role: all except those that begin a runtime-taken branch.
    pub fn answers<'a>(&self, role: &'a Participant) -> impl Iterator<Item = Transition<'a>> {
        self.transitions(role).filter(move |it| {
            it.edge.action.direction == Direction::Send
                && self.node().is_none_or(|node| !role.node(node).starts_fallback(&it.edge.action))
        })
    }

    /// The sends that one signal makes for an external role. A multicast has several.
    pub fn answers_with<'a>(&self, role: &'a Participant, label: &str) -> Vec<Transition<'a>> {
        let mut fitting: Vec<_> = self.answers(role).filter(|it| it.edge.action.label == label).collect();
        if !fitting.iter().all(Transition::is_in_lane) {
            fitting.truncate(1);
        }
        fitting
    }

    pub fn find<'a>(
        &self,
        role: &'a Participant,
        direction: Direction,
        peer: RoleId,
        label: &str,
    ) -> Option<Transition<'a>> {
        self.transitions_with(role, peer)
            .find(|it| it.edge.action.direction == direction && it.edge.action.label == label)
    }

    /// Takes one of the cursor's transitions. If that completes a quorum, returns the peers whose next message is to be discarded.
    pub fn take(&mut self, role: &Participant, transition: Transition<'_>) -> Vec<RoleId> {
        let to = transition.edge.to;
        let Some((at, lane)) = transition.lane else {
            self.node = to;
            return Vec::new();
        };
        let fork = &role.node(self.node).forks[at];
        let open =
            self.open.get_or_insert_with(|| Box::new(OpenFork { fork: at, lanes: fork.lanes.clone(), finished: 0 }));
        open.lanes[usize::from(lane)] = to;
        open.finished += usize::from(role.node(to).is_final());
        if open.finished < fork.quorum.map_or(fork.lanes.len(), usize::from) {
            return Vec::new();
        }
        let unanswered = open.lanes.iter().filter_map(|node| role.node(*node).edges.first());
        let discarded = unanswered.map(|edge| edge.action.peer).collect();
        *self = Cursor::at(fork.join);
        discarded
    }

    fn plain<'a>(&self, role: &'a Participant) -> impl Iterator<Item = Transition<'a>> {
        let edges = self.node().map_or(&[][..], |node| &role.node(node).edges);
        edges.iter().map(|edge| Transition { edge, lane: None })
    }

    /// The open fork, or those that the role may enter.
    fn forks<'a>(&self, role: &'a Participant) -> impl Iterator<Item = (usize, &'a Fork)> {
        let open = self.open.as_ref().map(|open| open.fork);
        role.node(self.node).forks.iter().enumerate().filter(move |(at, _)| open.is_none_or(|open| open == *at))
    }

    fn in_lane<'a>(
        &self,
        role: &'a Participant,
        (at, fork): (usize, &Fork),
        lane: u16,
    ) -> impl Iterator<Item = Transition<'a>> + use<'a> {
        let node = self.open.as_ref().map_or(&fork.lanes, |open| &open.lanes).get(usize::from(lane));
        let edges = node.map_or(&[][..], |node| &role.node(*node).edges);
        edges.iter().map(move |edge| Transition { edge, lane: Some((at, lane)) })
    }
}
