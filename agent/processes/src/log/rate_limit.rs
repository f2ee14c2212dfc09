//! Limits the rate of a role's log output with a token bucket.
//!
//! Invariants
//! * in any period, at most `burst` bytes plus `per_second` for each second pass;
//! * dropped lines are counted and reported before the next line or when the process ends, along with the newest of
//!   them, because the last lines before a crash are the most useful.

use std::collections::VecDeque;

use tokio::time::Instant;

/// Number of the most recently dropped lines that are kept.
const MAX_TAIL_LINES: usize = 10;
/// Characters that are kept of each such line.
const MAX_TAIL_CHARS: usize = 200;

/// A token bucket for log lines. Sizes are in bytes.
#[derive(Debug)]
pub struct LogRateLimiter {
    burst: u64,
    per_second: u64,
    left: u64,
    filled_at: Instant,
    dropped: DroppedLines,
}

#[derive(Debug, Default)]
struct DroppedLines {
    lines: u64,
    bytes: u64,
    newest: VecDeque<String>,
}

impl LogRateLimiter {
    pub fn new(burst: u64, per_second: u64, now: Instant) -> Self {
        LogRateLimiter { burst, per_second, left: burst, filled_at: now, dropped: DroppedLines::default() }
    }

    /// Handles a line from the role, and passes whatever should be logged to `out`.
    pub fn take(&mut self, line: &str, now: Instant, mut out: impl FnMut(&str)) {
        self.fill(now);
        // Charge a fixed overhead per line, or empty lines would be free.
        let cost = line.len() as u64 + 16;
        // After a drop, wait for a tenth of the burst; otherwise every other line would be a notice about dropped ones.
        let enough = if self.dropped.lines > 0 { (self.burst / 10).max(cost) } else { cost };
        if self.left < enough {
            self.dropped.add(line);
            return;
        }
        self.left -= cost;
        self.report_dropped(&mut out);
        out(line);
    }

    /// Emits a summary of the dropped lines, if there are any.
    pub(super) fn report_dropped(&mut self, out: &mut impl FnMut(&str)) {
        let DroppedLines { lines, bytes, newest } = std::mem::take(&mut self.dropped);
        if lines == 0 {
            return;
        }
        let rate = self.per_second;
        out(&format!("… {lines} lines ({bytes} bytes) were dropped: more than {rate} bytes per second; the latest:"));
        for line in &newest {
            out(line);
        }
    }

    fn fill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.filled_at).as_millis();
        let gained = u128::from(self.per_second) * passed / 1000;
        if gained > 0 {
            self.left = u64::try_from(u128::from(self.left) + gained).unwrap_or(u64::MAX).min(self.burst);
            self.filled_at = now;
        }
    }
}

impl DroppedLines {
    fn add(&mut self, line: &str) {
        self.lines += 1;
        self.bytes += line.len() as u64;
        if self.newest.len() == MAX_TAIL_LINES {
            self.newest.pop_front();
        }
        self.newest.push_back(line.chars().take(MAX_TAIL_CHARS).collect());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn excess_lines_are_dropped_and_counted_and_the_last_ones_are_kept() {
        let start = Instant::now();
        let mut limiter = LogRateLimiter::new(10_000, 1_000, start);
        let mut log = Vec::new();
        let flood = 100_000;
        for number in 0..flood {
            limiter.take(&format!("line {number}"), start, |line| log.push(line.to_owned()));
        }
        let bytes: usize = log.iter().map(String::len).sum();
        assert!(bytes < 13_000, "{bytes}");
        let passed = log.iter().filter(|line| line.starts_with("line")).count() as u64;
        limiter.report_dropped(&mut |line| log.push(line.to_owned()));
        assert_eq!(log.last().map(String::as_str), Some("line 99999"));
        assert!(log.iter().any(|line| line.starts_with(&format!("… {} lines", flood - passed))), "{:?}", log.last());
    }

    #[test]
    fn after_a_pause_everything_is_let_through_again() {
        let start = Instant::now();
        let mut limiter = LogRateLimiter::new(1_000, 1_000, start);
        let mut log = Vec::new();
        for _ in 0..100 {
            limiter.take("a line of the flood", start, |line| log.push(line.to_owned()));
        }
        log.clear();
        limiter.take("after", start + Duration::from_secs(1), |line| log.push(line.to_owned()));
        assert!(log[0].starts_with("… ") && log[0].contains("were dropped"), "{log:?}");
        assert_eq!(log.last().map(String::as_str), Some("after"));
        log.clear();
        limiter.take("and on", start + Duration::from_secs(1), |line| log.push(line.to_owned()));
        assert_eq!(log, ["and on"]);
    }
}
