//! How often the kernel has killed a process of this machine because there was no memory left.
//!
//! It does not say whom. So only a process that was killed just then, and not from here, counts as one of them.

use rekindle_os::read_proc;

/// Looks that are remembered: it may take a moment until a process is gone that was killed with all its memory.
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

    /// Whether somebody was killed since the oldest look.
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
    fn who_was_killed_long_ago_says_nothing_of_who_is_killed_now() {
        let mut seen = OomKills([7; SAMPLES]);
        assert!(!seen.is_more(7));
        assert!(seen.is_more(8));
        (1..SAMPLES).for_each(|_| seen.note(8));
        assert!(seen.is_more(8), "it may be the one that ends now");
        seen.note(8);
        assert!(!seen.is_more(8));
    }
}
