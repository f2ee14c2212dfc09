//! Returns the memory of large values to the OS. The allocator does that by itself only while the process allocates.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An agent that uses less CPU time between two checks is idle. A busy one reuses its free pages, and should not wait for the allocator.
const REST_CPU_TIME: Duration = Duration::from_millis(500);
const TRIM_GROWTH_BYTES: u64 = 16 << 20;

struct Trimmer {
    cpu_time: Duration,
    /// Never rises: a value that is in use during one trim may be freed later, which the resident memory does not show.
    lowest_bytes: u64,
}

impl Trimmer {
    fn is_due(&mut self, cpu_time: Duration, resident_bytes: u64) -> bool {
        let used = cpu_time.saturating_sub(std::mem::replace(&mut self.cpu_time, cpu_time));
        self.lowest_bytes = self.lowest_bytes.min(resident_bytes);
        used < REST_CPU_TIME && resident_bytes - self.lowest_bytes >= TRIM_GROWTH_BYTES
    }
}

/// Ends at once where the system does not report the resident memory.
pub(crate) async fn trim_at_rest() {
    let mut trimmer = Trimmer { cpu_time: Duration::ZERO, lowest_bytes: u64::MAX };
    let mut resident = rekindle_os::extensions::resident_bytes();
    if resident.is_none() {
        return;
    }
    loop {
        if resident.is_some_and(|bytes| trimmer.is_due(rekindle_os::cpu_time(), bytes)) {
            drop(spawn_blocking(rekindle_os::heap::trim).await);
        }
        sleep(CHECK_INTERVAL).await;
        resident = rekindle_os::extensions::resident_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_agent_is_trimmed_until_its_growth_is_gone() {
        let mut trimmer = Trimmer { cpu_time: Duration::ZERO, lowest_bytes: u64::MAX };
        let checks = [(100, 10), (110, 20), (3_000, 300), (3_010, 300), (3_020, 100), (3_030, 12)];
        let due = checks.map(|(cpu_ms, mib): (u64, u64)| trimmer.is_due(Duration::from_millis(cpu_ms), mib << 20));
        assert_eq!(due, [false, false, false, true, true, false]);
    }
}
