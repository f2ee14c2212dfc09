//! Tracks the role instances whose attached worker has lost its connection, and when another worker may take them over.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{InstanceId, ToWorker};

use crate::hosting::ProcessId;
use crate::session::Holdings;
use crate::supervisor::Failure;

#[derive(Debug, Default)]
pub(in crate::hosting) struct Absences {
    pub(in crate::hosting) instances: BTreeMap<InstanceId, Absence>,
    /// The holdings of aborted instances whose sessions have left this agent.
    pub(in crate::hosting) departed: BTreeMap<InstanceId, Holdings>,
    /// No later than the first deadline.
    due: Option<EntryTime>,
    /// The end of the agent's own lease, if its owner reports that.
    leased_until: Option<EntryTime>,
}

#[derive(Debug, Default)]
pub(in crate::hosting) struct Absence {
    pub(in crate::hosting) process: String,
    /// Its last connection to this agent.
    pub(in crate::hosting) connection: Option<ProcessId>,
    pub(in crate::hosting) contact: EntryTime,
    pub(in crate::hosting) delay_ms: u64,
    /// The role's failure if the process stays silent.
    pub(in crate::hosting) failure: Option<Failure>,
    /// The `abort` frame that waits for a connection.
    pub(in crate::hosting) abort: Option<ToWorker>,
}

impl Absence {
    fn deadline(&self) -> EntryTime {
        EntryTime(self.contact.0.saturating_add(self.delay_ms))
    }
}

impl Absences {
    pub(in crate::hosting) fn insert(&mut self, id: InstanceId, absence: Absence) {
        self.due = Some(self.due.map_or(absence.deadline(), |due| due.min(absence.deadline())));
        self.instances.insert(id, absence);
    }

    pub(in crate::hosting) fn forget(&mut self, id: InstanceId) {
        self.instances.remove(&id);
        self.departed.remove(&id);
    }

    pub(in crate::hosting) fn has_leader(&self, now: EntryTime) -> bool {
        self.leased_until.is_none_or(|until| now < until)
    }

    /// No worker can attach while the agent has no lease, so that time does not count.
    pub(in crate::hosting) fn extend_lease(&mut self, until: EntryTime, now: EntryTime) {
        if Mutant::LeaderlessTimeCounts.is_injected() || until <= now {
            return;
        }
        if let Some(lapsed) = self.leased_until.replace(until).filter(|before| *before < now) {
            for absence in self.instances.values_mut() {
                absence.contact.0 += now.0.saturating_sub(lapsed.max(absence.contact).0);
            }
        }
    }

    /// The instances that may continue elsewhere.
    pub(in crate::hosting) fn overdue(&mut self, now: EntryTime) -> Vec<InstanceId> {
        if self.next_check(now).is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.due = self.instances.values().map(Absence::deadline).filter(|at| now < *at).min();
        self.instances.iter().filter(|(_, absence)| absence.deadline() <= now).map(|(id, _)| *id).collect()
    }

    pub(in crate::hosting) fn next_check(&self, now: EntryTime) -> Option<EntryTime> {
        self.due.filter(|_| self.has_leader(now))
    }
}
