//! Implements the `Session` methods that only attached workers need: they record which version has run a role and which workers have died,
//! and add the rate and concurrency limits that a worker's service declares.

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::interactions::permits::Limit;
use rekindle_model::report::Record;
use rekindle_protocol::image::RoleId;

use super::Session;

/// A trial that reports more does not merely repeat its waits.
const MAX_WAIT_BYTES: usize = 256 << 10;

impl Session {
    /// Whether it has attached workers, and can still report their versions and deaths.
    pub(crate) fn stores_workers(&self) -> bool {
        self.env.spec.is_attached() && !self.residence.is_closed()
    }

    /// The record is durable before anything that the role does in that version.
    pub(crate) fn store_version(&mut self, role: RoleId, version: String) {
        self.stores.reporter.push(Record::Version { role, version });
    }

    pub(crate) fn store_now(&mut self, record: Record) {
        self.stores.reporter.push_now(record);
    }

    /// All that a trial would have reported, if the session only waits now, and could leave its agent.
    pub(crate) fn waits(&self) -> Option<Vec<Record>> {
        self.residence.eviction_time(&self.slots, &self.env, &self.stores.calls)?;
        let records = || self.stores.reporter.pending();
        (records().map(Record::bytes).sum::<usize>() <= MAX_WAIT_BYTES).then(|| records().cloned().collect())
    }

    pub(crate) fn timed_out_steps(&mut self, role: RoleId) -> Option<&mut Vec<String>> {
        Some(&mut self.slots.get_mut(role.index())?.role.as_mut()?.steps.timed_out)
    }

    /// Lets steps name the limits that a service declares, and the revision does not.
    pub(crate) fn declare_limits(&mut self, limits: &BTreeMap<String, Limit>) {
        for (name, limit) in limits {
            if !self.env.spec.limits.contains_key(name) {
                Arc::make_mut(&mut self.env.spec).limits.insert(name.clone(), *limit);
            }
        }
    }
}
