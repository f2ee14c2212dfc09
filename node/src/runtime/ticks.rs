//! Aligns periodic checks, so that an idle node wakes once for all of them.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::simulation::is_simulated;

/// Sleeps until a multiple of `period` that is between half a period and one and a half periods away. A loop with a short body
/// thus runs once per period.
pub(crate) async fn tick(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    // A simulation must not depend on what ran earlier in its process.
    if is_simulated() {
        sleep(period).await;
    } else {
        sleep_until(*ORIGIN + next_tick(ORIGIN.elapsed(), period)).await;
    }
}

fn next_tick(now: Duration, period: Duration) -> Duration {
    let latest = now + period * 3 / 2;
    let excess_ns = latest.as_nanos() % period.as_nanos().max(1);
    latest.saturating_sub(Duration::from_nanos(excess_ns.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_that_begin_apart_share_a_tick() {
        let next_ms = |now_ms| next_tick(Duration::from_millis(now_ms), Duration::from_secs(1)).as_millis();
        assert_eq!([500, 1_000, 1_003, 1_499, 1_500].map(next_ms), [2_000, 2_000, 2_000, 2_000, 3_000]);
    }
}
