//! A leadership belongs to one run of one node: whoever was killed is elected again before it leads again. It may have
//! forgotten entries that it gave to others.
//!
//! In a term there may be several, one after the other: see [`LeaderTerm`].

use std::collections::BTreeMap;

use rekindle_node::{LeaderTerm, RaftStatus};

use super::broken;

pub(crate) const NAME: &str = "leaders";

/// The run of each leader.
#[derive(Default)]
pub(crate) struct Leaders(BTreeMap<LeaderTerm, u32>);

impl Leaders {
    /// Whether this is the first that is seen of a leader.
    pub(crate) fn check(&mut self, now: &RaftStatus, run: u32) -> bool {
        if !now.leads {
            return false;
        }
        let LeaderTerm { term, node } = now.leader_term;
        match self.0.insert(now.leader_term, run) {
            None => true,
            Some(first) if first == run => false,
            Some(first) => {
                broken(NAME, format!("node {node} leads term {term} in its run {run}, and did so in run {first}"))
            }
        }
    }

    pub(crate) fn reigns(&self) -> impl Iterator<Item = LeaderTerm> + Clone {
        self.0.keys().copied()
    }
}
