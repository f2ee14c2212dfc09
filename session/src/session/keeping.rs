//! What a session with retention `durable` has on disk, and what it has from there.

use std::time::Instant;

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::Command;
use rekindle_statemachine::effect::{RestartOrder, RoleOrder};
use rekindle_statemachine::ids::Incarnation;

use super::orders::{Ends, floors_for};
use super::{Effect, Session, Wanted};
use crate::channel::fence::Fence;
use crate::role::{Role, Stage, Wait};
use crate::store::{Change, Kept};

impl Session {
    /// Whether it is to be given what is on disk before its first order.
    pub fn is_durable(&self) -> bool {
        self.ledger.is_durable()
    }

    /// What an earlier process of this agent has left on disk.
    pub fn recall(&mut self, kept: Kept) {
        self.kept = kept;
    }

    /// Number of the last change that it has asked for. Who is told of something waits until that is on disk.
    pub fn asked(&self) -> u64 {
        self.ledger.asked()
    }

    /// Changes up to this one are on disk.
    pub fn synced(&self) -> u64 {
        self.ledger.synced()
    }

    /// Changes up to `last` are on disk now: what waited for that goes on.
    pub fn sync(&mut self, last: u64, now: Instant) {
        self.ledger.sync(last);
        self.stirred.append(&mut self.unsynced);
        self.ready.extend(self.roles.iter().filter(|(_, role)| role.wait == Some(Wait::Disk)).map(|(id, _)| *id));
        self.settle(now);
    }

    /// The effects since the last call, in order. A report waits for the changes before it, and a position for the outputs.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Report(report) => self.withheld.push(self.ledger.asked(), report),
                other => effects.push(other),
            }
        }
        // A leader may refuse one report and commit the next, so the order on the stream is not enough.
        while let Some(report) = self.withheld.release_if(self.ledger.synced(), |report| {
            self.outputs_in_flight.is_empty() || !names_position(&report.command)
        }) {
            if let Wanted::Output(number) = report.answer {
                self.outputs_in_flight.insert((report.role, report.incarnation, number));
            }
            effects.push(Effect::Report(report));
        }
        let changes = self.ledger.take();
        if !changes.is_empty() {
            effects.push(Effect::Keep { changes, last: self.ledger.asked() });
        }
        effects
    }

    /// Whether a send has to wait for the disk. Each channel may have one message on its way there, however much others say.
    pub(super) fn outruns_the_disk(&self, from: RoleId, to: RoleId) -> bool {
        let outbox = || self.roles.get(&from)?.outboxes.get(&to);
        self.ledger.unsynced_bytes() >= self.setup.limits.unsynced_bytes
            && outbox().is_some_and(|outbox| !outbox.is_synced(self.ledger.synced()))
    }

    /// The role has just done its last event.
    pub(super) fn keep_event(&mut self, id: RoleId) {
        let Some(role) = self.roles.get(&id) else { return };
        self.ledger.ask(|| {
            let history = role.monitor.history();
            let position = history.position().saturating_sub(1);
            let raised = history.raised.last().filter(|(before, _)| *before == position).map(|(_, border)| *border);
            let event = (history.steps.last().copied().unwrap_or_default(), raised);
            Change::Event { role: id, position, event }
        });
    }

    /// The role begins anew: what it did past its place is undone.
    pub(super) fn keep_restart(&mut self, id: RoleId, role: &Role) {
        let (incarnation, history) = (role.incarnation, role.monitor.history());
        self.ledger.ask(|| Change::Begin { role: id, incarnation, history: history.clone() });
        for (&peer, outbox) in &role.outboxes {
            let last = outbox.sent();
            self.ledger.ask(|| Change::Undo { role: id, peer, direction: Direction::Send, last });
        }
    }

    /// Messages that came to a role, past the first `last`, are undone.
    pub(super) fn keep_undone(&mut self, id: RoleId, peer: RoleId, last: u64) {
        self.ledger.ask(|| Change::Undo { role: id, peer, direction: Direction::Receive, last });
    }

    /// The stable line has risen for a role.
    pub(super) fn keep_since(&mut self, id: RoleId) {
        let Some(role) = self.roles.get(&id) else { return };
        let incarnation = role.incarnation;
        self.ledger.ask(|| Change::Forget { role: id, incarnation, base: role.monitor.history().base.clone() });
    }

    /// The role runs elsewhere from now on.
    pub(super) fn keep_no_more(&mut self, id: RoleId) {
        self.ledger.ask(|| Change::Leave { role: id });
    }

    /// Fills the ends of a role's channels with what is on disk of them, from the stable line on.
    pub(super) fn refill(&mut self, id: RoleId, ends: &mut Ends, order: &RoleOrder, stable: &Base) {
        let Some(mut kept) = self.kept.roles.remove(&id) else { return };
        for (&peer, inbox) in &mut ends.inboxes {
            inbox.refill(kept.take(Direction::Receive, peer), &mut self.arrivals);
            inbox.forget(stable.received.get(peer));
        }
        let replays = self.spec.roles.get(id.index()).is_some_and(|spec| spec.mode == Mode::Replay);
        for (&peer, outbox) in &mut ends.outboxes {
            let fence = Fence::new(order.incarnation, floors_for(peer, order));
            outbox.refill(kept.take(Direction::Send, peer), &fence);
            outbox.forget(stable.sent.get(peer));
            if let Some(digests) = ends.digests.get_mut(&peer).filter(|_| replays) {
                outbox.messages().for_each(|message| digests.push_known(message.index, &message.payload));
            }
        }
    }

    /// Roles that restart may have lost what they held, with the disk that it was on. Their peers have it on theirs.
    ///
    /// So may a role that goes on in a later incarnation than was `known`: the order that restarted it never came here.
    pub(super) fn send_again(&mut self, orders: &[RoleOrder], known: &[Incarnation]) {
        if !self.is_durable() {
            return;
        }
        for (peer, order) in (0u16..).map(RoleId).zip(orders) {
            let base = order.restart.as_ref().and_then(|restart| self.base_of(peer, restart));
            let missed = known.get(peer.index()).is_some_and(|known| *known < order.incarnation);
            if base.is_none() && !missed {
                continue;
            }
            for (&id, role) in &mut self.roles {
                if let Some(outbox) = role.outbox(peer) {
                    outbox.rewind(base.as_ref().map_or(0, |base| base.received.get(id)));
                }
            }
        }
    }

    /// What a sender has lost with its disk, the log takes for kept at the receiver. If that one's disk is an older copy, it may
    /// not be: then both disks count as lost, and the sender goes back to say it again.
    pub(super) fn miss_lost_messages(&mut self, orders: &[RoleOrder]) {
        let misses = |(id, role): (&RoleId, &Role)| {
            let lost = |peer: &RoleId| orders.get(peer.index()).map_or(0, |sender| sender.lost.get(*id));
            let (peer, _) = role.inboxes.iter().find(|(peer, inbox)| inbox.held() < lost(peer))?;
            (role.stage != Stage::Over).then_some((*id, *peer))
        };
        for (id, peer) in self.roles.iter().filter_map(misses).collect::<Vec<_>>() {
            let peer = self.role_name(peer);
            self.complain(
                id,
                format!("lacks messages that {peer} has lost with its disk: is the data folder an older copy?"),
            );
            self.end_process(id);
            self.report_lost_disk(id);
        }
    }

    /// Where the process of a role starts.
    pub(super) fn base_of(&self, id: RoleId, order: &RestartOrder) -> Option<Base> {
        order.history.at(self.image.machine(id)?, order.base).ok()
    }
}

/// Whether a command reports a role's position, other than by a checkpoint. Checkpoints wait for their own outputs only.
fn names_position(command: &Command) -> bool {
    matches!(
        command,
        Command::ReportFailure { .. }
            | Command::ReportPosition { .. }
            | Command::FinishRole { .. }
            | Command::LeaveRole { .. }
    )
}
