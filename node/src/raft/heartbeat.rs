//! Decouples the heartbeat interval from the heartbeat timeout.
//!
//! openraft has one setting for both, so with a round trip longer than the interval no leader could confirm its
//! leadership, although every heartbeat arrives. Here that setting is the timeout
//! ([`Timings::answer_timeout`](crate::config::Timings::answer_timeout)), and heartbeats are triggered explicitly.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::consensus::Leadership;
use super::types::Raft;

/// Triggers a heartbeat at each interval while this node leads. Returns when Raft stops.
pub(super) async fn beat(raft: Raft, mut leadership: watch::Receiver<Leadership>, every: Duration) {
    loop {
        if leadership.wait_for(leads).await.is_err() {
            return;
        }
        let mut beats = interval_at(Instant::now() + every, every);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while leads(&leadership.borrow()) {
            beats.tick().await;
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}

fn leads(now: &Leadership) -> bool {
    matches!(now, Leadership::Leading { .. })
}
