//! The size of the history at which the leader rejects new sessions.

use rekindle_statemachine::apps::history::History;

/// The lower bound of the default budget. On a smaller disk, `--keep-free` rejects new sessions first.
const MIN_DEFAULT_BYTES: u64 = 16 << 30;
/// The index of this many finished sessions takes 1 GB of a snapshot, which is all that the snapshot size limit allows.
const INDEXED_SESSIONS: u64 = 16_000_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryBudget {
    /// The value of `--history-budget`, if given.
    pub(crate) configured: Option<u64>,
    pub(crate) disk_bytes: u64,
}

impl HistoryBudget {
    pub(crate) fn bytes(self, history: &History) -> u64 {
        self.bytes_at(history.bytes().checked_div(history.count()))
    }

    /// The default leaves half of the disk to the log, snapshots and compaction.
    fn bytes_at(self, mean_record_bytes: Option<u64>) -> u64 {
        let indexed = mean_record_bytes.map_or(u64::MAX, |bytes| bytes.saturating_mul(INDEXED_SESSIONS));
        self.configured.unwrap_or((self.disk_bytes / 2).min(indexed).max(MIN_DEFAULT_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_default_follows_the_disk_and_what_the_index_can_hold() {
        let budget = |disk_bytes, mean| HistoryBudget { configured: None, disk_bytes }.bytes_at(mean);
        assert_eq!(budget(200 * GIB, None), 100 * GIB);
        assert_eq!(budget(200 * GIB, Some(1 << 20)), 100 * GIB);
        assert_eq!(budget(200 * GIB, Some(4_000)), 64_000_000_000);
        assert_eq!(budget(200 * GIB, Some(300)), 16 * GIB);
        assert_eq!(budget(20 * GIB, Some(4_000)), 16 * GIB);
    }

    #[test]
    fn a_configured_budget_is_exact() {
        assert_eq!(HistoryBudget { configured: Some(1_000), disk_bytes: 200 * GIB }.bytes_at(Some(300)), 1_000);
    }
}
