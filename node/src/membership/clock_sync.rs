//! Keeps the clock that drives applications' timers at real time. The leader reads the voters' wall clocks, and commits their offset from
//! entry time, the timestamps of the log's entries.
//!
//! The leader reads the clocks after its election, when its own clock jumps, and every five seconds. In the first two
//! cases, changes to app sessions wait for the result. If a majority is behind, the clock runs about 5% slower until
//! they meet. If no majority agrees within a second, it stays between them, and the leader logs a warning.
//!
//! Invariants
//! * the clock moves forward only to a time that a majority has reached, and is slowed only if it is ahead of a majority;
//! * it keeps running whatever the wall clocks show.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_model::ids::EntryTime;
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use tokio::time::{Instant, sleep, timeout};

use crate::membership::peer_info::PeerInfoClient;
use crate::raft::consensus::{Consensus, Leadership, Member};
use crate::runtime::clock::difference_ms;
use crate::runtime::mutants::Mutant;
use crate::state::replica::Replica;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the leader looks for a jump of its own wall clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the leader waits for a further clock to decide between those that differ slightly.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
/// Rounds of queries after which applications continue although no majority agrees.
const ATTEMPTS: usize = 3;
/// A smaller error is not worth a log entry.
const TOLERANCE_MS: u64 = 10;
/// Wall clocks that are this close agree.
const AGREEMENT_MS: u64 = 1_000;
/// The longest that one check stops a clock that is ahead.
const MAX_HOLD_MS: i64 = 250;

pub(crate) struct ClockSync {
    pub(crate) peer_client: PeerInfoClient,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
}

/// Offsets from entry time: a majority of the wall clocks is at or above `low`, and a majority is at or below `high`.
#[derive(Clone, Copy)]
struct Bounds {
    low: i64,
    high: i64,
}

impl Bounds {
    fn of(offsets: &mut [i64], voters: usize) -> Option<Self> {
        offsets.sort_unstable();
        let majority = voters / 2 + 1;
        Some(Bounds { low: offsets[offsets.len().checked_sub(majority)?], high: offsets[majority - 1] })
    }

    fn agree(self) -> bool {
        self.low.abs_diff(self.high) <= AGREEMENT_MS
    }

    /// The offset to commit, if any. Below the offset `floor`, the clock would stand still.
    fn correction(self, offset: Option<i64>, floor: i64) -> Option<i64> {
        let current = offset.unwrap_or(0);
        let wanted = current.max(self.low).min(self.high);
        if wanted.abs_diff(current) <= TOLERANCE_MS {
            return (offset.is_none() && self.agree()).then_some(current);
        }
        Some(if wanted >= floor { wanted } else { wanted.max(current.saturating_sub(MAX_HOLD_MS)) })
    }
}

impl ClockSync {
    pub(crate) async fn run(self) {
        let mut leadership = self.consensus.leadership();
        while leadership.wait_for(|now| matches!(now, Leadership::Leading { .. })).await.is_ok() {
            let Ok(term) = self.consensus.leading() else { continue };
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| *now != Leadership::Leading { term }) => {}
                () = self.lead(term) => {}
            }
        }
    }

    async fn lead(&self, term: u64) {
        let check = self.replica.clock_check();
        while !self.is_needed() && timeout(POLL_INTERVAL, check.requested()).await.is_err() {}
        let mut last_problem = None;
        loop {
            let stamp = check.begin(term);
            let Ok(problem) = self.correct().await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            if let Some(problem) = problem.filter(|_| problem != last_problem) {
                tracing::warn!("{problem}; check the time synchronization of the nodes");
            }
            last_problem = problem;
            check.complete(stamp);
            // The scheduler sleeps for an elapsed time.
            self.replica.notifications().work.notify_one();
            let next = Instant::now() + CHECK_INTERVAL;
            while check.is_valid(term) && Instant::now() < next {
                if timeout(POLL_INTERVAL, check.requested()).await.is_ok() {
                    break;
                }
            }
        }
    }

    fn is_needed(&self) -> bool {
        self.replica.machine().state().apps().apps().next().is_some()
    }

    /// Returns the reason if the clock may still be wrong.
    async fn correct(&self) -> Result<Option<&'static str>, RequestError> {
        // Entry time is unknown until the entries of earlier leaders are applied.
        self.consensus.read_barrier().await?;
        let mut bounds = self.survey().await;
        for _ in 1..ATTEMPTS {
            if !bounds.is_some_and(Bounds::agree) {
                sleep(RETRY_DELAY).await;
                bounds = self.survey().await.or(bounds);
            }
        }
        let Some(bounds) = bounds else { return Ok(Some("no majority of the nodes reports its wall clock")) };

        let offset = self.replica.machine().state().apps().clock().offset_ms();
        let floor = self.replica.machine().app_time_floor();
        let correction = bounds.correction(offset, difference_ms(floor, self.replica.entry_time()));
        if let Some(offset_ms) = correction.filter(|_| !Mutant::ClockNeverSet.is_injected()) {
            self.consensus.propose(None, EntryCommand::SetClock { offset_ms }).await?;
            let by_ms = offset_ms.saturating_sub(offset.unwrap_or(0));
            if by_ms.unsigned_abs() > AGREEMENT_MS {
                tracing::info!(by_ms, "the cluster's clock is set to real time");
            }
            if offset_ms > bounds.high.saturating_add_unsigned(AGREEMENT_MS) {
                return Ok(Some("the cluster's clock is ahead of real time, and runs slower until they meet"));
            }
        }
        Ok((!bounds.agree()).then_some("no majority of the nodes agrees on the time"))
    }

    /// Reads the voters' clocks until a majority shows the same time, so that a node that is down causes no delay.
    async fn survey(&self) -> Option<Bounds> {
        let own = self.own_offset();
        let mut voters = self.consensus.progress().members;
        voters.retain(|member| member.voter);
        let mut answers: FuturesUnordered<_> = voters.iter().map(|voter| self.offset_of(voter, own)).collect();
        let mut offsets = Vec::new();
        loop {
            let bounds = Bounds::of(&mut offsets, voters.len());
            let answer = match bounds {
                Some(bounds) if bounds.low.abs_diff(bounds.high) <= TOLERANCE_MS => None,
                Some(bounds) if bounds.agree() => timeout(STRAGGLER_TIMEOUT, answers.next()).await.ok().flatten(),
                _ => answers.next().await,
            };
            let Some(answer) = answer else { return bounds };
            offsets.extend(answer);
        }
    }

    /// A reading is too low if the thread was interrupted between the two clocks, so the higher of two counts.
    fn own_offset(&self) -> i64 {
        let read = || difference_ms(self.replica.clock().now(), self.replica.entry_time());
        read().max(read())
    }

    /// The voter has read its clock at some time during the call. Of the offsets that this allows, returns the closest to `own`.
    async fn offset_of(&self, voter: &Member, own: i64) -> Option<i64> {
        if voter.id == self.consensus.id() || Mutant::OwnClockTrusted.is_injected() {
            return Some(own);
        }
        let sent = self.replica.entry_time();
        let info = self.peer_client.ask(&voter.endpoint).await.filter(|info| info.node == voter.id)?;
        let wall = EntryTime(info.wall_clock_ms?);
        Some(own.max(difference_ms(wall, self.replica.entry_time())).min(difference_ms(wall, sent)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// The correction in a cluster of three whose last command was a second ago.
    fn correction(offset: Option<i64>, offsets: &mut [i64]) -> Option<i64> {
        Bounds::of(offsets, 3)?.correction(offset, -1_000)
    }

    #[test]
    fn only_a_majority_moves_the_clock() {
        for wrong in [-99 * HOUR, 99 * HOUR] {
            assert_eq!(correction(Some(0), &mut [wrong]), None);
            assert_eq!(correction(Some(0), &mut [wrong, 0]), None);
            assert_eq!(correction(Some(0), &mut [wrong, 0, 0]), None);
            assert_eq!(correction(Some(0), &mut [wrong, HOUR, HOUR]), Some(HOUR));
        }
    }

    #[test]
    fn a_clock_that_is_ahead_keeps_running() {
        assert_eq!(correction(Some(0), &mut [-900, -900]), Some(-900));
        assert_eq!(correction(Some(0), &mut [-HOUR, -HOUR]), Some(-MAX_HOLD_MS));
    }

    #[test]
    fn a_clock_that_was_never_set_is_confirmed_only_by_agreement() {
        assert_eq!(correction(None, &mut [1, 2]), Some(0));
        assert_eq!(correction(None, &mut [-HOUR, HOUR]), None);
    }
}
