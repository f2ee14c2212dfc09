//! Looks at a session from its start on, so that whoever opens the page later sees what happened.
//!
//! Invariant: what is kept has a size; the oldest looks go first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rekindle_proto::client::Client;
use tokio::time::{Instant, sleep};

use crate::routes::look;

/// Between two looks. A role does less in that time than is told of it at once.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Looking takes at most one part in so many of the time.
const SHARE: u32 = 5;
/// Of all looks together.
const BYTES: usize = 16 << 20;

/// Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    session: Arc<str>,
    looks: Arc<Mutex<Looks>>,
}

#[derive(Default)]
struct Looks {
    /// Each as JSON.
    kept: VecDeque<String>,
    bytes: usize,
}

impl Recorder {
    /// Nothing is seen before [`Recorder::watch`].
    pub fn new(session: &str) -> Self {
        Recorder { session: session.into(), looks: Arc::default() }
    }

    /// Looks until the session has ended.
    pub async fn watch(self, client: Client) {
        // Of each role, the process and the position up to which its events are kept.
        let mut told = BTreeMap::new();
        let mut stage = None;
        // What a look costs, when nobody has to wait for a new leader.
        let mut cost = Duration::MAX;
        loop {
            let asked = Instant::now();
            let mut pause = POLL_INTERVAL;
            // A cluster that does not answer now, or does not know the session yet, is asked again.
            if let Ok(mut seen) = look(&client, self.session.to_string()).await {
                // Where nothing happens, nothing is kept.
                if seen.leave_out(&mut told) | (stage.replace(seen.stage()) != Some(seen.stage())) {
                    // What is made of texts and numbers is always JSON.
                    self.lock().keep(serde_json::to_string(&seen).unwrap_or_default());
                }
                if seen.has_ended() {
                    return;
                }
                cost = cost.min(asked.elapsed());
                pause = pause.max(cost * SHARE);
            }
            sleep(pause).await;
        }
    }

    /// A JSON array of all looks at this session that are kept.
    pub(super) fn looks(&self, session: &str) -> String {
        if *session != *self.session {
            return "[]".to_owned();
        }
        let looks = self.lock();
        let looks: Vec<&str> = looks.kept.iter().map(String::as_str).collect();
        format!("[{}]", looks.join(","))
    }

    fn lock(&self) -> MutexGuard<'_, Looks> {
        self.looks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Looks {
    fn keep(&mut self, look: String) {
        self.bytes += look.len();
        self.kept.push_back(look);
        while self.bytes > BYTES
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
    fn the_oldest_looks_go_first() {
        let recorder = Recorder::new("s");
        let look = |digit: &str| digit.repeat(BYTES / 3 + 1);
        for digit in ["1", "2", "3", "4"] {
            recorder.lock().keep(look(digit));
        }
        assert_eq!(recorder.looks("s"), format!("[{},{}]", look("3"), look("4")));
        assert_eq!(recorder.looks("other"), "[]");
    }
}
