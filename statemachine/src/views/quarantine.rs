//! Delays the reassignment of a lost agent's sessions until the leases of its attached workers have expired.
//!
//! An agent renews its workers' leases only while it has its own, so they end at most one worker lease after the agent's. Until then the
//! agent's attached sessions stay assigned to it, with their keys and permits. A new leader starts the wait again.

use std::collections::BTreeMap;

use rekindle_model::cluster::leases::Host;
use rekindle_model::ids::Generation;
use rekindle_protocol::mutants::Mutant;
use rekindle_state::tables::Apps;

/// Its times are milliseconds on any monotonic clock.
#[derive(Debug, Default)]
pub struct Quarantine {
    ends_ms: BTreeMap<Host, u64>,
    now_ms: u64,
}

impl Quarantine {
    /// Records the agents that have sessions or remnants, but no lease.
    pub fn observe<'a>(&mut self, lost: impl Iterator<Item = &'a Host>, now_ms: u64, lease_ms: u64) {
        let end = |host: &Host| (host.clone(), self.ends_ms.get(host).copied().unwrap_or(now_ms + lease_ms));
        *self = Quarantine { ends_ms: lost.map(end).collect(), now_ms };
    }

    /// The time until the next wait ends.
    pub fn remaining_ms(&self) -> Option<u64> {
        self.ends_ms.values().filter(|end| **end > self.now_ms).min().map(|end| end - self.now_ms)
    }

    /// Whether workers of this lost agent may still have leases.
    pub fn covers(&self, host: &Host) -> bool {
        self.ends_ms.get(host).is_some_and(|end| *end > self.now_ms) && !Mutant::WorkersDieWithAgent.is_injected()
    }

    /// How much longer a worker of this lost agent may run an attempt of a terminated session.
    pub fn takeover_remaining_ms(&self, apps: &Apps, session: Generation, host: &Host) -> Option<u64> {
        let end = self.ends_ms.get(host)?.saturating_add(apps.flow.remnants.get(&session)?.takeover_ms?);
        end.checked_sub(self.now_ms).filter(|rest| *rest > 0)
    }

    /// Whether the agent's remnants must stay. A remnant does not name its revision, so any attached one counts.
    pub fn holds_remnants(&self, apps: &Apps, host: &Host) -> bool {
        self.covers(host) && apps.revisions().any(|(_, revision)| revision.spec.is_attached())
    }
}
