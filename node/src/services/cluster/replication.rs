//! Finds the voters that answer the leader, but store none of its entries. The cluster would not survive the loss of another node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rekindle_model::ids::NodeId;
use tokio::time::Instant;

use super::observer::Observed;
use crate::runtime::lock;
use crate::runtime::ticks::tick;
use crate::state::leadership::Progress;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(20);

/// For each node that lacks entries: its last one, and since when that has been so.
#[derive(Default)]
pub(crate) struct ReplicationWatch(Mutex<BTreeMap<NodeId, (u64, Instant)>>);

impl ReplicationWatch {
    fn sample(&self, progress: &Progress, now: Instant) {
        let mut lagging = lock(&self.0);
        let positions = progress.members.iter().filter_map(|member| Some((member.id, member.matched?)));
        let since =
            |node, last| lagging.get(&node).filter(|(known, _)| *known == last).map_or(now, |(_, since)| *since);
        *lagging = positions
            .filter(|(_, last)| *last < progress.last_log)
            .map(|(node, last)| (node, (last, since(node, last))))
            .collect();
    }

    pub(super) fn is_stuck(&self, node: NodeId, last: Option<u64>, now: Instant) -> bool {
        let lagging = lock(&self.0);
        lagging
            .get(&node)
            .is_some_and(|(known, since)| Some(*known) == last && now.duration_since(*since) >= STUCK_AFTER)
    }
}

pub(crate) async fn watch(node: Arc<Observed>) {
    loop {
        tick(SAMPLE_INTERVAL).await;
        let mut progress = node.consensus.progress();
        // A node that was absent gets the whole time once it is back.
        progress.members.retain(|member| member.heard.is_some_and(|heard| heard < SAMPLE_INTERVAL));
        node.replication.sample(&progress, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::leadership::Member;

    #[test]
    fn a_node_is_stuck_only_while_it_lacks_entries_and_stores_none() {
        let (watch, start) = (ReplicationWatch::default(), Instant::now());
        let samples =
            [(0, 9, 9, false), (30, 9, 9, false), (31, 9, 12, false), (60, 10, 12, false), (80, 10, 12, true)];
        for (second, last, last_log, is_stuck) in samples {
            let member =
                Member { id: NodeId(2), endpoint: String::new(), voter: true, matched: Some(last), heard: None };
            let progress =
                Progress { term: 1, leader: None, last_log, snapshot: 0, members: vec![member], changing: false };
            let now = start + Duration::from_secs(second);
            watch.sample(&progress, now);
            assert_eq!(watch.is_stuck(NodeId(2), Some(last), now), is_stuck, "after {second} s");
        }
    }
}
