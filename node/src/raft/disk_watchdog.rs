//! Detects a stalled disk: a write that does not complete.
//!
//! The disk may recover, and shared storage stalls all nodes together, so exiting at once could take down the whole
//! cluster. Instead the node waits, accepts no writes and gives up leadership. It exits only after a much longer
//! timeout, so that its process supervisor notices.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::config::Timings;
use crate::storage::writer::Writer;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Publishes when a stall starts and ends. Returns the reason once it exceeds the disk timeout.
pub(crate) async fn watch(writer: Writer, timings: Timings, hang_tx: watch::Sender<bool>) -> String {
    let (mut longest, mut stalled) = (Duration::ZERO, Duration::ZERO);
    loop {
        // No write can reach either timeout sooner.
        sleep(timings.disk_stall_timeout.min(timings.disk_timeout).saturating_sub(stalled).max(POLL_INTERVAL)).await;
        stalled = writer.stalled_for();
        if stalled > timings.disk_timeout {
            return format!("the disk has not finished a write for {} s", stalled.as_secs());
        }
        let hangs = stalled > timings.disk_stall_timeout;
        let changed = hang_tx.send_if_modified(|known| std::mem::replace(known, hangs) != hangs);
        match (changed, hangs) {
            (true, true) => tracing::warn!(
                for_ms = stalled.as_millis(),
                "a disk write is stalled: the node accepts no writes and does not lead until it finishes"
            ),
            (true, false) => tracing::warn!(after_ms = longest.as_millis(), "the stalled disk write has finished"),
            (false, _) => {}
        }
        longest = if hangs { stalled } else { Duration::ZERO };
    }
}
