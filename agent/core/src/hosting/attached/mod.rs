//! Defines the agent's state for attached workers, which run in their owners' processes: their connections, and the role instances that
//! wait for one. The agent can neither start nor kill such a worker, so instances wait for a worker and for its lease.
//!
//! Invariant: the frames of a connection that has ended are ignored. Its instances without grants count as running until the worker confirms
//! their end or its lease expires.

mod absences;
mod restarts;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::InstanceId;

pub(super) use self::absences::Absence;
use self::absences::Absences;
use self::restarts::PendingRestarts;
pub(super) use self::suspects::Suspects;
use super::ProcessId;
use crate::interactions::steps::grants::Holder;

#[derive(Debug, Default)]
pub(super) struct Attached {
    pub(super) workers: BTreeMap<ProcessId, Worker>,
    /// The instances that have no worker yet.
    pub(super) waiting: BTreeSet<InstanceId>,
    /// Those of them whose wait has been logged.
    pub(super) reported: BTreeSet<InstanceId>,
    pub(super) suspects: Suspects,
    pub(super) restarts: PendingRestarts,
    /// The identity of each connection's process, if it has named one.
    pub(super) identities: BTreeMap<ProcessId, String>,
    pub(super) absences: Absences,
    /// By process, the grants for its next `recorded` frame.
    pub(super) recorded: BTreeMap<String, Vec<String>>,
    pub(super) check_at: Option<EntryTime>,
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) grant: WorkerGrant,
    pub(super) stage: Stage,
}

#[derive(Debug)]
pub(super) enum Stage {
    Serving,
    /// Until this time, its instances may continue to a checkpoint.
    Draining(EntryTime),
    Disconnected(Disconnection),
}

/// The end of an attached worker's connection.
#[derive(Clone, Debug)]
pub struct Disconnection {
    /// Completes the sentence "the worker …".
    pub cause: String,
    pub lease_ends: EntryTime,
    /// Whether a session's code may be the cause even if the process turns out to be alive.
    pub is_fault: bool,
}

impl Attached {
    /// The newest open connection of a process.
    pub(super) fn connection_of(&self, process: &str) -> Option<ProcessId> {
        self.identities.iter().rev().find(|(id, its)| *its == process && !self.is_disconnected(**id)).map(|(id, _)| *id)
    }

    pub(super) fn holder(&self, connection: ProcessId) -> Option<Holder> {
        let process = self.identities.get(&connection)?.clone();
        Some(Holder { process, lease_ms: self.workers.get(&connection)?.grant.lease_ms })
    }

    pub(super) fn is_disconnected(&self, process: ProcessId) -> bool {
        self.workers.get(&process).is_some_and(|worker| matches!(worker.stage, Stage::Disconnected(_)))
    }

    /// Whether the process may stop at a breakpoint for any length of time.
    pub(super) fn has_no_lease(&self, process: ProcessId) -> bool {
        self.workers.get(&process).is_some_and(|worker| worker.grant.lease_ms == 0)
    }

    pub(super) fn set_stage(&mut self, process: ProcessId, stage: Stage) {
        if !self.is_disconnected(process) {
            self.workers.entry(process).and_modify(|worker| worker.stage = stage);
            self.check_soon();
        }
    }

    pub(super) fn check_soon(&mut self) {
        self.check_at = Some(EntryTime(0));
    }
}
