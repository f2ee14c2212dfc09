//! A disk that hangs: a write is under way and does not end.
//!
//! It may come back, and disks that are shared hang together: if that ended nodes, it would end all of them in the same
//! second. So a node waits, takes no work and does not lead meanwhile. Only one that has waited for so long that nobody can
//! expect anything of the disk any more ends, so that whoever looks after processes notices.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::config::Timings;
use crate::storage::writer::Writer;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Says when the disk begins to hang and when it goes on. Returns, with the reason, when there is no point in waiting.
pub(crate) async fn watch(writer: Writer, timings: Timings, hang_tx: watch::Sender<bool>) -> String {
    let (mut longest, mut stalled) = (Duration::ZERO, Duration::ZERO);
    loop {
        // No write can reach a limit sooner.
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
