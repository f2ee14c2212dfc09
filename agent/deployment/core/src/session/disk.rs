//! What a session with retention `durable` writes to disk, and what it has read from there.

use std::sync::Arc;

use rekindle_protocol::image::{Direction, RoleId};

use crate::channel::message::Message;
use crate::channel::outbox::Outbox;
use crate::role::Role;
use crate::store::ledger::ChangeTracker;
use crate::store::{Change, StoredSession};

#[derive(Debug)]
pub(super) struct Disk {
    /// The requested and the synced changes. Nothing that depends on a change leaves this agent before it is synced.
    pub(super) ledger: ChangeTracker,
    /// Messages of roles that do not run in this process: from disk, from their former agent, or of a transfer that may be aborted.
    pub(super) kept: StoredSession,
}

impl Disk {
    pub(super) fn new(durable: bool) -> Self {
        Disk { ledger: ChangeTracker::new(durable), kept: StoredSession::default() }
    }

    /// Whether a send has to wait for the disk. Each channel may have one unsynced message, however large the backlog is.
    pub(super) fn is_behind(&self, outbox: &Outbox, limit_bytes: usize) -> bool {
        self.ledger.unsynced_bytes() >= limit_bytes && !outbox.is_synced(self.ledger.synced())
    }

    pub(super) fn message(&mut self, role: RoleId, peer: RoleId, direction: Direction, message: Arc<Message>) {
        self.ledger.ask(|| Change::Message { role, peer, direction, message });
    }

    /// Stores the role's latest event.
    pub(super) fn event(&mut self, id: RoleId, role: &Role) {
        self.ledger.ask(|| {
            let history = role.monitor.history();
            let position = history.position().saturating_sub(1);
            let raised = history.raised.last().filter(|(before, _)| *before == position).map(|(_, border)| *border);
            let event = (history.steps.last().copied().unwrap_or_default(), raised);
            Change::Event { role: id, position, event }
        });
    }

    /// The role restarts, which undoes its later events.
    pub(super) fn restart(&mut self, id: RoleId, role: &Role) {
        let (incarnation, history) = (role.incarnation, role.monitor.history());
        self.ledger.ask(|| Change::Begin { role: id, incarnation, history: history.clone() });
        for (&peer, outbox) in &role.outboxes {
            self.undo(id, peer, Direction::Send, outbox.sent());
        }
    }

    /// Deletes the messages of a channel after the first `last`.
    pub(super) fn undo(&mut self, role: RoleId, peer: RoleId, direction: Direction, last: u64) {
        self.ledger.ask(|| Change::Undo { role, peer, direction, last });
    }

    /// The stable line has risen for the role.
    pub(super) fn forget(&mut self, id: RoleId, role: &Role) {
        let incarnation = role.incarnation;
        self.ledger.ask(|| Change::Forget { role: id, incarnation, base: role.monitor.history().base.clone() });
    }

    /// Stores the messages of a role that has come from another agent, in place of any from an earlier stay.
    pub(super) fn adopt(&mut self, id: RoleId, role: &Role) {
        self.ledger.ask(|| Change::Leave { role: id });
        for (direction, peer, message) in role.messages() {
            self.message(id, peer, direction, Arc::clone(message));
        }
    }

    /// Deletes the roles that have left, once they run on other agents.
    pub(super) fn delete_moved(&mut self, runs_elsewhere: impl Fn(RoleId) -> bool) {
        for (role, _) in self.kept.roles.extract_if(.., |role, _| runs_elsewhere(*role)) {
            self.ledger.ask(|| Change::Leave { role });
        }
    }
}
