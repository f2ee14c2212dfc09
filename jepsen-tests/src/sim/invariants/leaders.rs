//! A leadership belongs to a single process: a restarted node must be re-elected before it leads again, because it may
//! have lost entries that it sent to others.
//!
//! A term may have several successive leaders: see [`LeaderTerm`].

use std::collections::BTreeMap;

use rekindle_node::{LeaderTerm, RaftStatus};

use super::broken;

pub(crate) const NAME: &str = "leaders";

/// The run (process number) of each leader.
#[derive(Default)]
pub(crate) struct Leaders(BTreeMap<LeaderTerm, u32>);

impl Leaders {
    /// Checks a node's status. Returns whether it shows a leader not seen before.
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
