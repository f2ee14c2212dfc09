//! Polls the status of every node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rekindle_proto::v1::Status;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Testbed;
use crate::checkers::replicas::Observation;
use crate::history::nanos;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Digests are expensive, so only one poll in this many asks for one.
const DIGEST_EVERY: u32 = 4;

/// The status poller and its observations.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    begin: Instant,
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<Observation>>>,
    /// For each node, the log index of the last digest that it reported.
    shown: Arc<Mutex<Vec<Option<u64>>>>,
}

impl Watch {
    pub(super) fn new(begin: Instant, nodes: usize) -> Self {
        Watch { begin, stop: Arc::default(), seen: Arc::default(), shown: Arc::new(Mutex::new(vec![None; nodes])) }
    }

    /// Polls until it is stopped.
    pub(super) async fn run(self, bed: Arc<impl Testbed>) -> Result<()> {
        let mut watchers = JoinSet::new();
        for place in 0..bed.contact().endpoints.len() {
            watchers.spawn(self.clone().follow(Arc::clone(&bed), place));
        }
        while let Some(ended) = watchers.join_next().await {
            ended.context("a watcher task failed")??;
        }
        Ok(())
    }

    async fn follow(self, bed: Arc<impl Testbed>, place: usize) -> Result<()> {
        let client = bed.contact().client()?.for_endpoints([&bed.contact().endpoints[place]])?;
        for round in 0_u32.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let run = bed.starts(place)?;
            let asked = client.statuses(round.is_multiple_of(DIGEST_EVERY)).await;
            // Discard the response if the node restarted meanwhile, because either process may have sent it.
            if bed.starts(place)? == run {
                for (_, status) in asked {
                    if let Ok(status) = status {
                        self.note(place, &status, run);
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn note(&self, place: usize, status: &Status, run: u32) {
        if !status.digest.is_empty() {
            self.shown.lock().unwrap_or_else(PoisonError::into_inner)[place] = Some(status.applied_index);
        }
        let observation = Observation {
            at: nanos(self.begin),
            node: status.node_id,
            run,
            term: status.term,
            leads: status.leader_id == status.node_id && status.node_id != 0,
            applied: status.applied_index,
            digest: status.digest.clone(),
        };
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).push(observation);
    }

    /// Stops polling.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// All observations so far.
    pub(super) fn seen(&self) -> Vec<Observation> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The index of the nodes' latest digests, if it is the same for all.
    pub(super) fn agreement(&self) -> Option<u64> {
        let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.first()?.filter(|first| shown.iter().all(|index| *index == Some(*first)))
    }
}
