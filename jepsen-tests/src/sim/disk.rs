//! An agent's simulated disk. A crash keeps what was synced, and possibly some of the pending writes.

use std::collections::VecDeque;

use rekindle_deployment_core::store::{Change, StoredRole, StoredSession};
use rekindle_deployment_core::{ReplyHandling, Report};
use rekindle_protocol::image::RoleId;
use rekindle_statemachine::agents::{DiskProgress, RoleProgress};
use rekindle_statemachine::command::AgentReport;
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::ids::{Generation, SessionId, StoreId};

/// With more batches than this in flight, all are synced at once, as in a group commit.
const GROUP_COMMIT_BATCHES: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) id: StoreId,
    synced: StoredSession,
    /// The pending batches, each with the number of its last change.
    under_way: VecDeque<(u64, Vec<Change>)>,
}

impl Disk {
    pub(super) fn new(id: u64) -> Self {
        Disk { id: StoreId(id), ..Disk::default() }
    }

    /// A copy of the disk's synced content.
    pub(super) fn copy(&self) -> Self {
        Disk { id: self.id, synced: self.synced.clone(), under_way: VecDeque::new() }
    }

    pub(super) fn write(&mut self, changes: Vec<Change>, last: u64) {
        self.under_way.push_back((last, changes));
    }

    /// Syncs the next batch, or all if many are pending. Returns the number of the last change.
    pub(super) fn sync(&mut self) -> Option<u64> {
        let count = if self.under_way.len() > GROUP_COMMIT_BATCHES { self.under_way.len() } else { 1 };
        (0..count).filter_map(|_| self.settle()).last()
    }

    fn settle(&mut self) -> Option<u64> {
        let (last, changes) = self.under_way.pop_front()?;
        for change in &changes {
            self.synced.apply(change);
        }
        Some(last)
    }

    /// Simulates a crash, in which only the first `survive` pending batches reach the disk.
    pub(super) fn crash(&mut self, survive: usize) {
        for _ in 0..survive {
            self.settle();
        }
        self.under_way.clear();
    }

    /// Deletes the session's data.
    pub(super) fn forget(&mut self) {
        self.under_way.clear();
        self.synced = StoredSession::default();
    }

    pub(super) fn kept(&self) -> StoredSession {
        self.synced.clone()
    }

    /// The incarnation and position of each role, as stored on this disk.
    pub(super) fn reached(&self, session: &SessionId, generation: Generation) -> DiskProgress {
        let reached = |(id, role): (&RoleId, &StoredRole)| {
            let reached = RoleProgress { incarnation: role.incarnation, position: role.history().position() };
            ((session.clone(), generation, *id), reached)
        };
        self.synced.roles.iter().map(reached).collect()
    }

    /// The positions that an agent without the session in memory reports from its disk.
    pub(super) fn positions(&self, order: &Order) -> Vec<Report> {
        let Goal::Freeze { recovery, roles } = &order.goal else { return vec![] };
        let report = |role: &RoleId| {
            let known = self.synced.roles.get(role)?;
            let (session, generation, role, incarnation) =
                (order.session.clone(), order.generation, *role, known.incarnation);
            let command = AgentReport::ReportPosition {
                session: session.clone(),
                generation,
                role,
                incarnation,
                recovery: *recovery,
                history: known.history(),
            };
            Some(Report { session, generation, role, incarnation, command, since: None, answer: ReplyHandling::Never })
        };
        roles.iter().filter_map(report).collect()
    }
}
