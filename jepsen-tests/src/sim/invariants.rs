//! Invariants that real nodes must satisfy at every step, one per file.

use std::collections::BTreeSet;

use rekindle_node::{LeaderTerm, Observer, RaftStatus};

use self::decided::Decided;
use self::leaders::Leaders;
use self::logs::Logs;
use super::coverage::Coverage;
use super::node::Node;
use super::violation::broken;
use crate::load::commands::NameOperation;

pub(super) mod completeness;
pub(super) mod damage;
pub(super) mod decided;
pub(super) mod leaders;
pub(super) mod linearizable;
pub(super) mod logs;
pub(super) mod requests;
pub(super) mod states;

/// The product's own assertions hold, and nothing panics.
pub(super) const ASSERT: &str = "assert";
/// A process only exits if a fault causes it.
pub(super) const PROCESS: &str = "process";
/// A healthy majority makes progress.
pub(super) const PROGRESS: &str = "progress";
/// Healed nodes converge to the same state.
pub(super) const CONVERGENCE: &str = "convergence";
/// Clients get replies that they can handle.
pub(super) const CLIENTS: &str = "clients";
/// App sessions pass the [checkers](crate::checkers::apps) of real runs.
pub(super) const APPS: &str = "apps";

/// Timers, schedules and the clocks of roles follow true time.
pub(super) const TIME: &str = "time";

/// The names of all invariants.
pub(super) const ALL: [&str; 15] = [
    TIME,
    APPS,
    ASSERT,
    PROCESS,
    PROGRESS,
    CONVERGENCE,
    CLIENTS,
    completeness::NAME,
    damage::NAME,
    decided::NAME,
    leaders::NAME,
    linearizable::NAME,
    logs::NAME,
    requests::NAME,
    states::NAME,
];

/// Observations of one run (process) of a node.
#[derive(Debug, Default)]
pub(super) struct NodeObservations {
    now: Option<RaftStatus>,
    /// The leader term of the last applied entry, if it was observed.
    before: Option<LeaderTerm>,
    /// Turns that the node has taken since it read corrupt data.
    damaged: u32,
}

/// State of the invariant checkers.
#[derive(Default)]
pub(super) struct Checks {
    leaders: Leaders,
    logs: Logs,
    decided: Decided,
}

impl Checks {
    /// Checks a node that has just run. Returns a line for the trace, if any.
    pub(super) fn look(
        &mut self,
        at: usize,
        run: u32,
        observer: &Observer,
        seen: &mut NodeObservations,
        coverage: &mut Coverage,
    ) -> Option<String> {
        let now = observer.now()?;
        let last = seen.now.replace(now);
        if last == Some(now) {
            return None;
        }
        let applied = last.and_then(|last| last.applied);
        let from = applied.map_or(0, |applied| applied + 1);
        let entries = match observer.log(from) {
            Ok(entries) => entries,
            Err(error) => broken(logs::NAME, format!("n{} cannot read its log: {error}", at + 1)),
        };
        let before = seen.before.filter(|_| entries.first().is_some_and(|first| first.index == from));
        self.logs.check(at, before, &entries);
        let begins = self.leaders.check(&now, run);
        if begins {
            completeness::check(&now, from, &entries, &self.decided);
        }
        if now.applied > applied {
            let done = entries.iter().take_while(|entry| Some(entry.index) <= now.applied);
            let last = self.decided.check(at, now.leader_term, done);
            coverage.snapshots += u64::from(last.is_none());
            seen.before = last;
            states::check(at, observer, &self.decided, false);
        }
        begins.then(|| format!("leads in term {}, with entries up to {:?}", now.leader_term.term, now.last_log))
    }

    /// Final checks, once all nodes have applied everything. Returns whether the client history could be checked within
    /// the checker's limits.
    pub(super) fn finish(&self, nodes: &[Node], heard: &[NameOperation]) -> bool {
        for (at, node) in nodes.iter().enumerate() {
            if let Some(observer) = node.observer() {
                states::check(at, &observer, &self.decided, true);
            }
        }
        linearizable::holds(heard, &self.decided.log)
    }

    pub(super) fn count(&self, coverage: &mut Coverage) {
        let reigns = self.leaders.reigns();
        let terms: BTreeSet<u64> = reigns.clone().map(|leader_term| leader_term.term).collect();
        let leaders = reigns.count() as u64;
        coverage.leaders += leaders;
        coverage.not_first += leaders.saturating_sub(terms.len() as u64);
        coverage.entries += self.decided.count();
        coverage.loads += self.decided.loads;
        coverage.repeated += self.decided.requests.repeated;
    }
}
