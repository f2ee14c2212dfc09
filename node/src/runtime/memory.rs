//! Returns memory to the OS after a burst of load, or after a large snapshot was written or installed.
//!
//! Both leave the allocator with hundreds of megabytes of free pages. A busy node reuses them, and should not wait for
//! the allocator, so this happens only when it is idle.

use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A node that applies fewer entries than this between two checks counts as idle.
const REST_ENTRIES: u64 = 100;
/// The minimum number of applied entries before a trim; fewer leave too little free memory to be worth it.
const TRIM_ENTRIES: u64 = 50_000;

/// The indexes of the last applied entry and of the last snapshot.
pub(crate) type Indexes = (u64, u64);

#[derive(Default)]
struct Trimmer {
    checked: Indexes,
    trimmed: Indexes,
}

impl Trimmer {
    fn is_due(&mut self, now: Indexes) -> bool {
        let since = |then: Indexes| now.0.abs_diff(then.0).max(now.1.abs_diff(then.1));
        let is_due = since(self.checked) < REST_ENTRIES && since(self.trimmed) >= TRIM_ENTRIES;
        self.checked = now;
        if is_due {
            self.trimmed = now;
        }
        is_due
    }
}

pub(crate) async fn trim_at_rest(indexes: impl Fn() -> Indexes) {
    let mut trimmer = Trimmer::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        if trimmer.is_due(indexes()) {
            let begun = Instant::now();
            drop(spawn_blocking(rekindle_os::heap::trim).await);
            tracing::info!(took_ms = begun.elapsed().as_millis(), "returned free memory to the system");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_trimmed_once_after_a_load_and_once_after_its_last_snapshot() {
        let mut trimmer = Trimmer::default();
        let (small, busy, rest, saved) = ((10, 0), (90_000, 20_000), (90_005, 20_000), (90_005, 90_000));
        let due = [small, small, busy, rest, rest, saved, saved, saved].map(|indexes| trimmer.is_due(indexes));
        assert_eq!(due, [false, false, false, true, false, false, true, false]);
    }
}
