//! Decides how far a follower must have applied the log before it reports that it is ready to serve requests.
//!
//! A follower of a busy cluster is always some entries behind, and entries differ widely in size, so the allowance is a time.
//! A follower that has just made contact gets none for what it has missed: a rolling restart waits for it.

use std::time::Duration;

use tokio::time::Instant;

/// A follower has between one and two of these intervals to apply a committed entry.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Samples the leader's commit index.
#[derive(Default)]
pub(super) struct LagLimit {
    due: u64,
    sample: Option<(Instant, u64)>,
}

impl LagLimit {
    /// Records the commit index in a message from the leader, which is 0 if the leader does not know it yet.
    pub(super) fn note(&mut self, committed: u64, now: Instant) {
        if committed == 0 {
            return;
        }
        self.due = match self.sample {
            Some((taken, _)) if now.duration_since(taken) < SAMPLE_INTERVAL => return,
            Some((taken, sampled)) if now.duration_since(taken) < SAMPLE_INTERVAL * 2 => sampled,
            _ => committed,
        };
        self.sample = Some((now, committed));
    }

    /// The index that a ready follower has applied; `None` until a leader has sent one.
    pub(super) fn due(&self) -> Option<u64> {
        self.sample.map(|_| self.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_entries_are_due_at_once_and_new_ones_after_an_interval() {
        let start = Instant::now();
        let mut limit = LagLimit::default();
        limit.note(0, start);
        assert_eq!(limit.due(), None);
        for (second, committed, due) in [(0, 100, 100), (4, 140, 100), (5, 150, 100), (10, 200, 150), (60, 700, 700)] {
            limit.note(committed, start + Duration::from_secs(second));
            assert_eq!(limit.due(), Some(due), "after {second} s");
        }
    }
}
