//! Throttles the logging of rejected requests.
//!
//! Any client that reaches a port can cause rejections as fast as the network allows. Each kind of rejection is
//! therefore logged once per interval, independently of the other kinds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Long enough that a flood of rejections adds only a few lines a minute.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Rate-limits logging: records when each kind of rejection was last logged. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct LogThrottle(Arc<Mutex<BTreeMap<&'static str, Instant>>>);

impl LogThrottle {
    /// Whether a rejection of this kind should be logged now. If so, the caller must log it.
    pub fn is_due(&self, kind: &'static str) -> bool {
        self.is_due_at(kind, Instant::now())
    }

    fn is_due_at(&self, kind: &'static str, now: Instant) -> bool {
        let mut last_logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = last_logged.get(kind).is_none_or(|last| now.duration_since(*last) >= LOG_INTERVAL);
        if due {
            last_logged.insert(kind, now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_logged_once_per_interval() {
        let (log_throttle, start) = (LogThrottle::default(), Instant::now());
        let last_logged = |after| ["vote", "append"].map(|kind| log_throttle.clone().is_due_at(kind, start + after));
        assert_eq!(last_logged(Duration::ZERO), [true, true]);
        assert_eq!(last_logged(LOG_INTERVAL / 2), [false, false], "however they take turns");
        assert_eq!(last_logged(LOG_INTERVAL), [true, true]);
    }
}
