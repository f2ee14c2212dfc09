//! Decouples the heartbeat interval from the heartbeat timeout.
//!
//! openraft has one setting for both, so with a round trip longer than the interval no leader could confirm its
//! leadership, although every heartbeat arrives. Here that setting is the timeout
//! ([`Timings::answer_timeout`]), and heartbeats are triggered explicitly.
//!
//! Heartbeats are most of an idle cluster's work, so they are up to twice as far apart while the log does not grow. A single node
//! sends none.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

use super::types::Raft;
use crate::config::Timings;
use crate::state::leadership::Leadership;

/// After so many heartbeats without a new entry, the cluster is at rest.
const BEATS_UNTIL_REST: u32 = 25;

/// Triggers a heartbeat at each interval while this node leads. Returns when Raft stops.
pub(super) async fn beat(raft: Raft, mut leadership: watch::Receiver<Leadership>, timings: Timings) {
    let (metrics, mut server) = (raft.metrics(), raft.server_metrics());
    loop {
        if leadership.wait_for(leads).await.is_err() {
            return;
        }
        let mut intervals = Intervals::default();
        while leads(&leadership.borrow()) {
            if server.wait_until(|now| now.membership_config.nodes().any(|(id, _)| *id != now.id)).await.is_err() {
                return;
            }
            let last_index = metrics.borrow_watched().last_log_index;
            sleep(intervals.next(last_index, timings)).await;
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}

fn leads(now: &Leadership) -> bool {
    matches!(now, Leadership::Leading { .. })
}

#[derive(Default)]
struct Intervals {
    last_index: Option<u64>,
    quiet_beats: u32,
}

impl Intervals {
    /// The time until the next heartbeat, given the index of the log's last entry.
    fn next(&mut self, last_index: Option<u64>, timings: Timings) -> Duration {
        self.quiet_beats = if last_index == self.last_index { self.quiet_beats.saturating_add(1) } else { 0 };
        self.last_index = last_index;
        // With the longest supported round trip, a heartbeat at rest is still answered well before the leader's lease ends.
        let at_rest = (timings.heartbeat * 2).min(timings.election_min * 2 / 3);
        if self.quiet_beats < BEATS_UNTIL_REST { timings.heartbeat } else { timings.heartbeat.max(at_rest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_slow_down_at_rest_within_the_election_timeout() {
        for (heartbeat_ms, at_rest_ms) in [(20, 40), (40, 80), (60, 80), (100, 100)] {
            let timings = Timings { heartbeat: Duration::from_millis(heartbeat_ms), ..Timings::default() };
            let mut intervals = Intervals::default();
            for _ in 0..BEATS_UNTIL_REST {
                assert_eq!(intervals.next(Some(7), timings), timings.heartbeat);
            }
            assert_eq!(intervals.next(Some(7), timings), Duration::from_millis(at_rest_ms));
            assert_eq!(intervals.next(Some(8), timings), timings.heartbeat);
        }
    }
}
