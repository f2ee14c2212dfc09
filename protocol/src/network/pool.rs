//! Recognises the role that hands out work to a family, so that an SDK's `dispatch` needs no labels.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Family, Participant};
use crate::image::{Direction, Edge, RoleId, StateId};

/// How a role feeds the members of a family: for each of them it repeatedly chooses between two messages, one of which ends the loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub item: String,
    pub stop: String,
    /// Whether a member must request its first item.
    pub asks_first: bool,
}

impl Participant {
    /// The pools through which this role feeds `family`, one for each item label.
    pub fn pools(&self, family: &Family) -> Vec<Pool> {
        let Some(&member) = family.members.first() else { return Vec::new() };
        let sends = |edge: &Edge| edge.action.direction == Direction::Send && edge.action.peer == member;
        let nodes = (0..).map(StateId).zip(&self.nodes);
        let choices: BTreeSet<StateId> =
            nodes.filter(|(_, node)| node.edges.len() == 2 && node.edges.iter().all(sends)).map(|(id, _)| id).collect();
        let mut labels = BTreeSet::new();
        let found = choices.iter().filter_map(|choice| self.pool_at(*choice, member, &choices));
        found.filter(|pool| labels.insert(pool.item.clone())).collect()
    }

    /// Recognises a pool at the choice `id`. With one member there are no lanes, so a loop around a pool also looks like a pool, and `stop`
    /// also leads back to the choice. The item is therefore the message with the shortest path back that passes no other choice.
    fn pool_at(&self, id: StateId, member: RoleId, choices: &BTreeSet<StateId>) -> Option<Pool> {
        let [first, second] = &self.node(id).edges[..] else { return None };
        let rounds = [(first, second), (second, first)].into_iter();
        let lengths = rounds.filter_map(|(item, stop)| Some((self.distance(item.to, id, choices)?, item, stop)));
        let (_, item, stop) = lengths.min_by_key(|(length, ..)| *length)?;
        let mut forks = self.nodes.iter().flat_map(|node| &node.forks);
        let is_head = self.loops.values().any(|head| *head == id);
        let is_first = id == self.initial || is_head || forks.any(|fork| fork.lanes.contains(&id) || fork.join == id);
        let mut entries = self.nodes.iter().flat_map(|node| &node.edges).filter(|edge| edge.to == id);
        let asks_first =
            !is_first && entries.all(|edge| edge.action.direction == Direction::Receive && edge.action.peer == member);
        Some(Pool { item: item.action.label.clone(), stop: stop.action.label.clone(), asks_first })
    }

    /// The length of the shortest path that passes none of `avoided` on the way.
    fn distance(&self, from: StateId, to: StateId, avoided: &BTreeSet<StateId>) -> Option<usize> {
        let (mut seen, mut open) = (BTreeSet::from([from]), VecDeque::from([(from, 0)]));
        while let Some((id, length)) = open.pop_front() {
            if id == to {
                return Some(length);
            }
            if !avoided.contains(&id) {
                let node = self.node(id);
                let next = node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join));
                open.extend(next.filter(|next| seen.insert(*next)).map(|next| (next, length + 1)));
            }
        }
        None
    }
}
