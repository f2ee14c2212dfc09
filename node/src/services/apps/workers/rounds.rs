//! Orders and paces the trials of a rollout, which share their workers with running sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use rekindle_statemachine::ids::Generation;
use tokio::time::Instant;

/// Beside running sessions, trials start for this long, and then rest. So most new sessions meet none.
const BURST: Duration = Duration::from_millis(100);
pub(super) const REST: Duration = Duration::from_millis(400);

/// The sessions that have yet to be tried.
pub(super) struct Round {
    waiting: BTreeSet<Generation>,
    /// Those that would run if they had a worker. They go first in a burst, and extend it.
    urgent: BTreeSet<Generation>,
    burst_ends: Option<Instant>,
    has_met_work: bool,
}

impl Round {
    pub(super) fn new(waiting: BTreeSet<Generation>) -> Self {
        Round { waiting, urgent: BTreeSet::new(), burst_ends: None, has_met_work: false }
    }

    /// Whether a rest precedes the next trial. `is_busy` says whether any session runs now.
    pub(super) fn rests(&mut self, is_busy: bool, now: Instant) -> bool {
        self.has_met_work |= is_busy;
        self.burst_ends.is_some() && self.is_between_bursts(now) && std::mem::take(&mut self.has_met_work)
    }

    /// `ready` has the sessions that wait for an agent.
    pub(super) fn next(&mut self, ready: impl Iterator<Item = Generation>, now: Instant) -> Option<Generation> {
        if self.is_between_bursts(now) {
            self.urgent = ready.filter(|session| self.waiting.remove(session)).collect();
            self.burst_ends = Some(now + BURST);
        }
        self.urgent.pop_first().or_else(|| self.waiting.pop_first())
    }

    fn is_between_bursts(&self, now: Instant) -> bool {
        self.urgent.is_empty() && !self.waiting.is_empty() && self.burst_ends.is_none_or(|end| now >= end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order of four trials that take a burst each, and the number of rests.
    fn play(is_busy: bool, ready: &[u64]) -> (Vec<u64>, usize) {
        let (mut now, mut order, mut rests) = (Instant::now(), Vec::new(), 0);
        let mut round = Round::new((1..=4).map(Generation).collect());
        while let Some(session) = round.next(ready.iter().copied().map(Generation), now) {
            order.push(session.0);
            now += BURST;
            rests += usize::from(round.rests(is_busy, now));
        }
        (order, rests)
    }

    #[test]
    fn trials_rest_only_beside_running_sessions_and_ready_ones_go_first() {
        assert_eq!(play(false, &[]), (vec![1, 2, 3, 4], 0));
        assert_eq!(play(true, &[]), (vec![1, 2, 3, 4], 3));
        assert_eq!(play(true, &[3, 4, 9]), (vec![3, 4, 1, 2], 2));
    }
}
