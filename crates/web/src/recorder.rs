//! Samples a session from its start, so that a user who opens the web UI later can see its history.
//!
//! Invariant: the total size of the samples is bounded; the oldest ones are dropped first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rekindle_rpc::Client;
use tokio::time::{Instant, sleep};

use crate::routes::fetch;

/// Delay between polls. A role performs fewer events in this time than one poll returns.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay is at least this many times the duration of a poll, which bounds the share of time spent polling.
const POLL_COST_FACTOR: u32 = 5;
/// Maximum total size of the samples.
const MAX_RECORDED_BYTES: usize = 16 << 20;

/// Records samples of one session. Clones share the samples.
#[derive(Clone)]
pub struct Recorder {
    session: Arc<str>,
    samples: Arc<Mutex<Samples>>,
}

#[derive(Default)]
struct Samples {
    /// The samples as JSON, oldest first.
    kept: VecDeque<String>,
    bytes: usize,
}

impl Recorder {
    /// Creates an empty recorder. [`Recorder::watch`] starts the recording.
    pub fn new(session: &str) -> Self {
        Recorder { session: session.into(), samples: Arc::default() }
    }

    /// Polls the session and records samples until it has ended.
    pub async fn watch(self, client: Client) {
        // For each role, the incarnation and position of the last recorded event.
        let mut told = BTreeMap::new();
        let mut stage = None;
        // The shortest poll so far, which excludes delays such as waiting for a new leader.
        let mut cost = Duration::MAX;
        loop {
            let asked = Instant::now();
            let mut pause = POLL_INTERVAL;
            // On an error, retry at the next poll: the cluster may be unavailable, or the session may not exist yet.
            if let Ok(mut seen) = fetch(&client, self.session.to_string()).await {
                // Record a sample only if it has new events, or the epoch or phase has changed.
                if seen.leave_out(&mut told) | (stage.replace(seen.stage()) != Some(seen.stage())) {
                    // The view holds only strings and numbers, so it always serializes.
                    self.lock().keep(serde_json::to_string(&seen).unwrap_or_default());
                }
                if seen.has_ended() {
                    return;
                }
                cost = cost.min(asked.elapsed());
                pause = pause.max(cost * POLL_COST_FACTOR);
            }
            sleep(pause).await;
        }
    }

    /// A JSON array of all retained samples of this session.
    pub(super) fn samples(&self, session: &str) -> String {
        if *session != *self.session {
            return "[]".to_owned();
        }
        let samples = self.lock();
        let samples: Vec<&str> = samples.kept.iter().map(String::as_str).collect();
        format!("[{}]", samples.join(","))
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    fn keep(&mut self, sample: String) {
        self.bytes += sample.len();
        self.kept.push_back(sample);
        while self.bytes > MAX_RECORDED_BYTES
            && let Some(oldest) = self.kept.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_samples_are_dropped_first() {
        let recorder = Recorder::new("s");
        let sample = |digit: &str| digit.repeat(MAX_RECORDED_BYTES / 3 + 1);
        for digit in ["1", "2", "3", "4"] {
            recorder.lock().keep(sample(digit));
        }
        assert_eq!(recorder.samples("s"), format!("[{},{}]", sample("3"), sample("4")));
        assert_eq!(recorder.samples("other"), "[]");
    }
}
