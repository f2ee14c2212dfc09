//! Paces the wake-ups of large offloaded sessions, so that those which become ready together are not all in memory at once.
//!
//! Invariant: a session is always woken if no other large one that this leader has woken still runs.

use std::collections::BTreeMap;

use rekindle_model::ids::Generation;
use rekindle_model::session::SessionHead;
use rekindle_state::tables::Apps;

/// Smaller sessions never wait. The limit of sessions per agent bounds their total.
const LARGE_BYTES: u64 = 32 << 10;

#[derive(Default)]
pub(super) struct Loading {
    /// The sizes of the large sessions that were woken, and still run.
    woken: BTreeMap<Generation, u64>,
    woken_bytes: u64,
    budget_bytes: u64,
}

impl Loading {
    pub(super) fn unlimited() -> Self {
        Loading { budget_bytes: u64::MAX, ..Loading::default() }
    }

    /// Frees the share of the sessions that have left their agents. The previous round's commands must have been applied.
    pub(super) fn begin_round(&mut self, apps: &Apps, budget_bytes: u64) {
        self.woken.retain(|session, _| apps.session(*session).is_some_and(|it| it.host().is_some()));
        self.woken_bytes = self.woken.values().sum();
        self.budget_bytes = budget_bytes;
    }

    pub(super) fn admits(&self, session: &SessionHead) -> bool {
        self.has_capacity() || session.offloaded_bytes() < LARGE_BYTES
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.woken.is_empty() || self.woken_bytes < self.budget_bytes
    }

    /// Counts a session that has been given an agent.
    pub(super) fn count(&mut self, session: &SessionHead) {
        self.count_bytes(session.generation, session.offloaded_bytes());
    }

    fn count_bytes(&mut self, session: Generation, bytes: u64) {
        if bytes >= LARGE_BYTES && self.woken.insert(session, bytes).is_none() {
            self.woken_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_sessions_use_the_budget_and_one_always_fits() {
        let mut loading = Loading::default();
        loading.begin_round(&Apps::default(), 0);
        loading.count_bytes(Generation(1), LARGE_BYTES - 1);
        assert!(loading.has_capacity());
        loading.count_bytes(Generation(2), LARGE_BYTES);
        assert!(!loading.has_capacity());

        loading.begin_round(&Apps::default(), 2 * LARGE_BYTES);
        loading.count_bytes(Generation(3), LARGE_BYTES);
        assert!(loading.has_capacity(), "the earlier session has ended");
        loading.count_bytes(Generation(4), LARGE_BYTES);
        assert!(!loading.has_capacity());
    }
}
