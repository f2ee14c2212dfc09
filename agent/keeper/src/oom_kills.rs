//! Samples the host's count of out-of-memory (OOM) kills, so that the keeper can tell whether a worker was killed for lack of memory.
//!
//! The count does not identify the victim. A process is therefore considered OOM-killed only if it was killed at about
//! that time, and not by the keeper.

use rekindle_os::read_proc;

/// The number of samples kept. A killed process with much memory can take a moment to exit.
const SAMPLES: usize = 4;

/// The latest samples of the host's OOM kill counter, oldest first.
#[derive(Debug)]
pub(crate) struct OomKills([u64; SAMPLES]);

impl OomKills {
    pub(crate) fn begin() -> Self {
        OomKills([count(); SAMPLES])
    }

    /// Takes another sample.
    pub(crate) fn sample(&mut self) {
        self.note(count());
    }

    /// Whether there was an OOM kill since the oldest sample.
    pub(crate) fn is_recent(&self) -> bool {
        self.is_more(count())
    }

    fn note(&mut self, count: u64) {
        self.0.rotate_left(1);
        self.0[SAMPLES - 1] = count;
    }

    fn is_more(&self, count: u64) -> bool {
        count > self.0[0]
    }
}

fn count() -> u64 {
    let statistics = read_proc("/proc/vmstat").unwrap_or_default();
    let count = statistics.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_oom_kill_is_not_attributed_to_a_new_exit() {
        let mut seen = OomKills([7; SAMPLES]);
        assert!(!seen.is_more(7));
        assert!(seen.is_more(8));
        (1..SAMPLES).for_each(|_| seen.note(8));
        assert!(seen.is_more(8), "it may be the one that ends now");
        seen.note(8);
        assert!(!seen.is_more(8));
    }
}
