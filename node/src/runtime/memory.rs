//! Returns memory to the OS after a burst of load, a large snapshot, or background work such as indexing and compaction.
//!
//! Each can leave the allocator with hundreds of megabytes of free pages. A busy node reuses them, and should not wait
//! for the allocator, so this happens only when it is idle.

use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;

use super::ticks::tick;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A node that applies fewer entries than this between two checks counts as idle.
const REST_ENTRIES: u64 = 100;
/// The minimum number of applied entries before a trim; fewer leave too little free memory to be worth it.
const TRIM_ENTRIES: u64 = 50_000;
/// Background work applies no entries, so this growth of the resident memory also causes a trim.
const TRIM_GROWTH_MIB: u64 = 16;
/// Growth causes a trim at most once in so many checks, because a node that applies few entries may be busy with reads.
const GROWTH_CHECKS: u32 = 30;

/// The indexes of the last applied entry and of the last snapshot.
pub(crate) type Indexes = (u64, u64);

struct Trimmer {
    checked: Indexes,
    trimmed: Indexes,
    /// The lowest resident memory since the last trim.
    lowest_mib: u64,
    checks_since_trim: u32,
}

impl Trimmer {
    fn new(resident_mib: u64) -> Self {
        Trimmer { checked: (0, 0), trimmed: (0, 0), lowest_mib: resident_mib, checks_since_trim: GROWTH_CHECKS }
    }

    fn is_due(&mut self, now: Indexes, resident_mib: u64) -> bool {
        let since = |then: Indexes| now.0.abs_diff(then.0).max(now.1.abs_diff(then.1));
        self.lowest_mib = self.lowest_mib.min(resident_mib);
        self.checks_since_trim = self.checks_since_trim.saturating_add(1);
        let has_grown = resident_mib - self.lowest_mib >= TRIM_GROWTH_MIB && self.checks_since_trim >= GROWTH_CHECKS;
        let is_due = since(self.checked) < REST_ENTRIES && (has_grown || since(self.trimmed) >= TRIM_ENTRIES);
        self.checked = now;
        is_due
    }

    /// Records a trim that left this much resident.
    fn note_trim(&mut self, resident_mib: u64) {
        (self.trimmed, self.lowest_mib, self.checks_since_trim) = (self.checked, resident_mib, 0);
    }
}

/// The resident memory without mapped files. Zero where the system does not report it.
fn resident_mib() -> u64 {
    rekindle_os::extensions::resident_bytes().unwrap_or(0) >> 20
}

/// The memory that this process may use.
pub(crate) fn limit_bytes() -> u64 {
    rekindle_os::extensions::memory_limit().unwrap_or(u64::MAX)
}

/// Passes on the limit, which an operator can change while the process runs.
pub(crate) async fn follow_limit(note: impl Fn(u64)) {
    loop {
        note(limit_bytes());
        tick(CHECK_INTERVAL).await;
    }
}

pub(crate) async fn trim_at_rest(indexes: impl Fn() -> Indexes) {
    let mut trimmer = Trimmer::new(resident_mib());
    loop {
        tick(CHECK_INTERVAL).await;
        let before_mib = resident_mib();
        if trimmer.is_due(indexes(), before_mib) {
            let begun = Instant::now();
            drop(spawn_blocking(rekindle_os::heap::trim).await);
            let (took_ms, after_mib) = (begun.elapsed().as_millis(), resident_mib());
            trimmer.note_trim(after_mib);
            tracing::debug!(took_ms, before_mib, after_mib, "returned free memory to the system");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each check trims. A trim frees nothing.
    fn trims<const N: usize>(checks: [(Indexes, u64); N]) -> [bool; N] {
        let mut trimmer = Trimmer::new(50);
        checks.map(|(indexes, resident_mib)| {
            let is_due = trimmer.is_due(indexes, resident_mib);
            if is_due {
                trimmer.note_trim(resident_mib);
            }
            is_due
        })
    }

    #[test]
    fn memory_is_trimmed_once_after_a_load_and_once_after_its_last_snapshot() {
        let (small, busy, rest, saved) = ((10, 0), (90_000, 20_000), (90_005, 20_000), (90_005, 90_000));
        let due = trims([small, small, busy, rest, rest, saved, saved, saved].map(|indexes| (indexes, 50)));
        assert_eq!(due, [false, false, false, true, false, false, true, false]);
    }

    #[test]
    fn growth_without_entries_is_trimmed_at_most_once_a_minute() {
        let due = trims::<40>(std::array::from_fn(|check| ((10, 0), 50 + 10 * check as u64)));
        assert_eq!((0..40).filter(|check| due[*check]).collect::<Vec<_>>(), [2, 32]);
        assert_eq!(trims([60, 40, 56].map(|resident_mib| ((10, 0), resident_mib))), [false, false, true]);
    }

    #[test]
    fn growth_under_load_is_trimmed_only_afterwards() {
        let due = trims([1_000, 2_000, 2_001].map(|index| ((index, 0), 200)));
        assert_eq!(due, [false, false, true]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn resident_memory_includes_touched_pages() {
        let touched = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(resident_mib() >= (touched.len() >> 20) as u64);
    }
}
