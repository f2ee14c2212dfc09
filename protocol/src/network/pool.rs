//! Recognises the role that hands out work to a family, so that an SDK's `dispatch` needs no labels.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Family, Participant};
use crate::image::{Direction, StateId};

/// How a role feeds the members of a family: for each of them it repeatedly chooses between two messages, one of which ends the loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub item: String,
    pub stop: String,
    /// A member asks for its first item.
    pub asks_first: bool,
}

impl Participant {
    /// One for each item label.
    pub fn pools(&self, family: &Family) -> Vec<Pool> {
        let Some(&member) = family.members.first() else { return Vec::new() };
        let found = (0..).map(StateId).zip(&self.nodes).filter_map(|(id, node)| {
            let [first, second] = &node.edges[..] else { return None };
            if [first, second].iter().any(|edge| edge.action.direction != Direction::Send || edge.action.peer != member)
            {
                return None;
            }
            let (item, stop) = if self.reaches(first.to, id, None) { (first, second) } else { (second, first) };
            let is_first = id == self.initial
                || self
                    .nodes
                    .iter()
                    .flat_map(|node| &node.forks)
                    .any(|fork| fork.lanes.contains(&id) || fork.join == id);
            let mut entries = self.nodes.iter().flat_map(|node| &node.edges).filter(|edge| edge.to == id);
            let asks_first = !is_first
                && entries.all(|edge| edge.action.direction == Direction::Receive && edge.action.peer == member);
            let (item_label, stop_label) = (item.action.label.clone(), stop.action.label.clone());
            self.reaches(item.to, id, None).then_some(Pool { item: item_label, stop: stop_label, asks_first })
        });
        let mut labels = BTreeSet::new();
        found.filter(|pool| labels.insert(pool.item.clone())).collect()
    }
}
