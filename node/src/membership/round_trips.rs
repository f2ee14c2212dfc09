//! Measures round-trip times between nodes, and warns if the Raft timings do not fit them.
//!
//! Probes are no-op calls on dedicated connections, which are closed in between to avoid keep-alive pings.
//! The estimate is the minimum over several calls and over two
//! consecutive measurements, so that a busy or briefly paused machine does not appear distant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::ids::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::config::Timings;
use crate::net::connector::Connector;
use crate::raft::consensus::Consensus;

/// The interval between measurements of one node. A failed measurement is not retried sooner.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of one probe. A slower node is down, which other components detect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The first call opens the connection.
const CALLS_PER_MEASUREMENT: usize = 4;
/// A follower needs the estimates only for the warning, so it skips this many measurements after one that gives no cause for it.
const FOLLOWER_SKIPS: u32 = 5;

/// Measures the round-trip time to each other node.
pub(crate) struct RoundTrips {
    pub(crate) consensus: Consensus,
    pub(crate) timings: Timings,
    pub(crate) connector: Arc<dyn Connector>,
}

/// Measures the round trip to one node.
struct Probe {
    endpoint: String,
    target: Endpoint,
    /// The measurements that a follower still skips.
    skips: u32,
    before: Option<Duration>,
    /// The estimated round-trip time, once known.
    estimate: Option<Duration>,
    warned: bool,
}

impl RoundTrips {
    /// Runs for the lifetime of the node. Warns once for each node that is too far away.
    pub(crate) async fn run(self) {
        let mut probes: BTreeMap<NodeId, Probe> = BTreeMap::new();
        loop {
            let others = self.consensus.others();
            // Stop probing nodes that were removed or have moved.
            probes.retain(|id, probe| others.get(id) == Some(&probe.endpoint));
            for (id, endpoint) in others {
                // An invalid endpoint is reported by the components that depend on it.
                let Ok(parsed) = Endpoint::from_shared(format!("http://{endpoint}")) else { continue };
                probes.entry(id).or_insert_with(|| {
                    let target = parsed.connect_timeout(REQUEST_TIMEOUT).tcp_nodelay(true);
                    Probe { endpoint, target, skips: 0, before: None, estimate: None, warned: false }
                });
            }
            let unwarned = probes.iter_mut().filter(|(_, probe)| !probe.warned);
            join_all(unwarned.map(|(id, probe)| probe.sample(*id, &self))).await;
            if let Some(round_trip) = majority_round_trip(probes.values().map(|probe| probe.estimate).collect()) {
                self.consensus.set_majority_round_trip(round_trip);
            }
            sleep(MEASURE_INTERVAL).await;
        }
    }
}

impl Probe {
    async fn sample(&mut self, id: NodeId, node: &RoundTrips) {
        if self.skips > 0 && node.consensus.leading().is_err() {
            self.skips -= 1;
            return;
        }
        let timings = &node.timings;
        let now = measure(&node.connector.connect(self.target.clone())).await;
        self.skips = if now.is_some_and(|now| advice(now, timings).is_none()) { FOLLOWER_SKIPS } else { 0 };
        if let (Some(before), Some(now)) = (self.before, now)
            && let Some(advice) = advice(now.min(before), timings)
        {
            tracing::warn!(node = %id, "{advice}");
            self.warned = true;
        }
        self.estimate = [self.before, now].into_iter().flatten().min();
        self.before = now;
    }
}

/// The round trip to the farthest node of the nearest majority that includes this node. An unmeasured node counts as
/// the farthest.
fn majority_round_trip(mut others: Vec<Option<Duration>>) -> Option<Duration> {
    others.sort_by_key(|probe| probe.unwrap_or(Duration::MAX));
    let needed = others.len().div_ceil(2);
    *others.get(needed.checked_sub(1)?)?
}

/// The shortest round trip of several calls; `None` if none succeeded.
async fn measure(channel: &Channel) -> Option<Duration> {
    let mut fastest = None;
    for _ in 0..CALLS_PER_MEASUREMENT {
        let mut client = HealthClient::new(channel.clone());
        let start = Instant::now();
        // The content of the response is irrelevant.
        let answered = timeout(REQUEST_TIMEOUT, client.check(HealthCheckRequest::default()))
            .await
            .is_ok_and(|answer| answer.is_ok());
        if answered {
            let took = start.elapsed();
            fastest = Some(fastest.map_or(took, |fastest: Duration| fastest.min(took)));
        }
    }
    fastest
}

/// Suggests settings if the timings are too short for this round-trip time.
fn advice(round_trip: Duration, timings: &Timings) -> Option<String> {
    if round_trip * 2 <= timings.election_min {
        return None;
    }
    // Round up to multiples of 10 ms.
    let ten = Duration::from_millis(10);
    let ms = |duration: Duration| duration.as_millis().div_ceil(ten.as_millis()) * ten.as_millis();
    Some(format!(
        "the round trip to this node takes {} ms, which is more than half of the shortest election timeout, {} ms: \
         elections may fail or repeat; start every node with --heartbeat {}ms --election-timeout {}ms --lease-ttl \
         {}ms, or more (docs/guides/operating/nodes.md)",
        round_trip.as_millis(),
        timings.election_min.as_millis(),
        ms(round_trip),
        ms(round_trip * 4),
        ms(round_trip * 16).max(3000),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_round_trip_is_that_of_its_slowest_member() {
        let probes = |ms: &[u64]| ms.iter().map(|ms| (*ms > 0).then(|| Duration::from_millis(*ms))).collect();
        let away = |others: &[u64]| majority_round_trip(probes(others)).map(|probe| probe.as_millis());
        assert_eq!([away(&[]), away(&[9]), away(&[9, 2]), away(&[9, 0, 2, 5])], [None, Some(9), Some(2), Some(5)]);
        assert_eq!(away(&[0, 0, 0, 5]), None, "nobody knows how far away a majority is");
    }

    #[test]
    fn the_defaults_fit_a_round_trip_of_50_ms() {
        let timings = Timings::default();
        assert_eq!(advice(Duration::from_millis(50), &timings), None);
        assert_eq!(advice(Duration::from_millis(60), &timings), None);
    }

    #[test]
    fn the_warning_suggests_timings_that_fit() {
        let advice = advice(Duration::from_millis(143), &Timings::default()).expect("too far");
        assert!(advice.contains("takes 143 ms"), "{advice}");
        assert!(advice.contains("--heartbeat 150ms --election-timeout 580ms --lease-ttl 3000ms"), "{advice}");
        let election_min = Duration::from_millis(580);
        let timings = Timings { heartbeat: Duration::from_millis(150), election_min, ..Timings::default() };
        assert_eq!(super::advice(Duration::from_millis(143), &timings), None, "what it says helps");
    }
}
