//! Wakes, at a limited rate, the sessions that have waited because a role had no workers, once it has some again.
//!
//! The backlog of an outage would swamp the first worker, and delay the sessions that are running. So each worker gets 100 per second.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_state::tables::index::Index;

use crate::state::workers::Worker;

const INTERVAL_MS: u64 = 100;
/// The sessions that are woken for each worker in one interval.
const SESSIONS_PER_WORKER: usize = 10;

/// By app and role, when the next sessions are woken.
#[derive(Default)]
pub(super) struct Returns(BTreeMap<(String, String), EntryTime>);

impl Returns {
    /// The sessions to wake now, and when to call it again.
    pub(super) fn plan(
        &mut self,
        (index, outages): (&Index, &Outages),
        workers: impl Fn() -> Vec<Worker>,
        now: EntryTime,
    ) -> (Vec<Generation>, Option<EntryTime>) {
        self.0.retain(|_, at| now < *at);
        let mut woken = Vec::new();
        for (key @ (app, role), sessions) in index.awaiting() {
            if outages.includes(app, role) || self.0.contains_key(key) {
                continue;
            }
            let mut serving = workers();
            serving.retain(|Worker { service, is_leaving, .. }| {
                !is_leaving && service.app == *app && service.has_role(role)
            });
            // A worker is listed once for each of its agents.
            let count = serving.iter().map(|worker| &worker.name).collect::<BTreeSet<_>>().len();
            if count > 0 {
                woken.extend(sessions.take(count * SESSIONS_PER_WORKER));
                self.0.insert(key.clone(), EntryTime(now.0 + INTERVAL_MS));
            }
        }
        (woken, self.0.values().min().copied())
    }
}
