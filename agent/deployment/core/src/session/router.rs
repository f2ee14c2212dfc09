//! Carries messages between the roles of this agent, and to and from other agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::command::Hold;
use rekindle_statemachine::effect::RoleOrder;
use rekindle_statemachine::ids::Incarnation;

use super::config::Config;
use super::disk::Disk;
use super::effects::Effects;
use super::rules::{Roles, Scope, checkpoints, pressure, waits};
use crate::channel::inbox::{Arrival, Inbox};
use crate::channel::message::{Acknowledgement, Message, RoutedMessage};
use crate::channel::outbox::{LOCAL, Outbox, Route};
use crate::role::{Stage, Wait};
use crate::store::Messages;

/// How long another agent may be unreachable before that is reported.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The connections to other agents.
pub trait Wire {
    /// The current connection to the agent at `address`, if there is one.
    fn route(&mut self, address: &str) -> Option<Route>;

    /// Sends a message; `false` if the connection has no capacity now.
    fn transmit(&mut self, address: &str, route: Route, parcel: RoutedMessage) -> bool;
}

/// The state of the channels that belongs to no role.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Channels that may have something to transmit.
    dirty: BTreeSet<(RoleId, RoleId)>,
    /// Channels to other agents with a message that is not on disk yet.
    unsynced: BTreeSet<(RoleId, RoleId)>,
    /// Counts the messages that have arrived, which orders them across channels.
    arrivals: u64,
    /// Messages that were dropped because a recovery had undone them.
    fenced: u64,
    /// Unreachable agents by address: since when, until that is reported.
    unreached: BTreeMap<String, Option<Instant>>,
}

impl Links {
    pub(super) fn next_dirty(&mut self) -> Option<(RoleId, RoleId)> {
        self.dirty.pop_first()
    }

    /// More messages are on disk.
    pub(super) fn synced(&mut self) {
        self.dirty.append(&mut self.unsynced);
    }

    /// Puts stored messages back into an inbox.
    pub(super) fn refill(&mut self, inbox: &mut Inbox, messages: Messages) {
        inbox.refill(messages, &mut self.arrivals);
    }

    pub(super) fn take_fenced(&mut self) -> u64 {
        std::mem::take(&mut self.fenced)
    }

    pub(super) fn disconnected(&mut self, address: &str, now: Instant) {
        self.unreached.entry(address.to_owned()).or_insert(Some(now));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.unreached.values().flatten().min().map(|since| *since + UNREACHABLE_TIMEOUT)
    }
}

/// Works on both ends of channels, so it borrows all roles.
pub(super) struct Router<'a> {
    pub(super) config: &'a Config,
    pub(super) links: &'a mut Links,
    pub(super) roles: &'a mut Roles,
    pub(super) ready: &'a mut BTreeSet<RoleId>,
    pub(super) disk: &'a mut Disk,
    pub(super) effects: &'a mut Effects,
}

impl Router<'_> {
    fn scope(&mut self, id: RoleId) -> Option<Scope<'_>> {
        Scope::of(id, self.roles, self.config, self.effects)
    }

    fn outbox(&mut self, from: RoleId, to: RoleId) -> Option<&mut Outbox> {
        self.roles.get_mut(&from)?.outbox(to)
    }

    /// A role has sent a message. Delivers it if the peer is here, and otherwise marks the channel for [`Self::pump`].
    pub(super) fn sent(&mut self, from: RoleId, to: RoleId) {
        if self.roles.contains_key(&to) {
            self.deliver(from, to);
        } else {
            self.links.dirty.insert((from, to));
        }
    }

    /// A role has received a message, which frees capacity in that channel. Under `volatile` it may end all refusals.
    pub(super) fn received(&mut self, from: RoleId, to: RoleId) {
        self.deliver_waiting(from, to);
        let most = self.config.setup.limits.kept_bytes;
        let Some(mut scope) = self.scope(to).filter(|it| it.role.pressure.refuses && it.role.kept_bytes() <= most)
        else {
            return;
        };
        scope.role.pressure.refuses = false;
        scope.release(Hold::is_at_limit);
        for sender in scope.role.inboxes.keys().copied().collect::<Vec<_>>() {
            self.deliver_waiting(sender, to);
        }
    }

    /// Examines every channel again, because routes or limits may have changed.
    pub(super) fn mark_all_dirty(&mut self) {
        for (&id, role) in self.roles.iter_mut() {
            self.ready.insert(id);
            self.links.dirty.extend(role.outboxes.keys().map(|&to| (id, to)));
            checkpoints::store(&mut Scope { id, role, config: self.config, effects: self.effects });
        }
    }

    /// Transmits what a channel can transmit now. Returns whether roles may have become ready.
    pub(super) fn pump(&mut self, from: RoleId, to: RoleId, wire: &mut impl Wire, now: Instant) -> bool {
        if self.roles.contains_key(&to) {
            self.deliver(from, to);
            return true;
        }
        let Some(place) = self.config.places.get(to.index()) else { return false };
        if self.config.runs && self.config.outlived.contains(&to) {
            self.release_outlived();
            return true;
        }
        let (window, route) = (self.config.setup.limits.window_bytes, wire.route(&place.address));
        let Some(outbox) = self.roles.get_mut(&from).and_then(|role| role.outbox(to)) else { return false };
        let Some(route) = route else {
            if outbox.acked() < outbox.sent() && !place.address.is_empty() {
                self.links.disconnected(&place.address, now);
            }
            return false;
        };
        outbox.use_route(route);
        while let Some(message) = outbox.peek_synced(window, self.disk.ledger.synced()) {
            let parcel = RoutedMessage { from, to, message: Arc::clone(message) };
            if !wire.transmit(&place.address, route, parcel) {
                outbox.pause_until(now);
                return false;
            }
            outbox.advance();
        }
        if outbox.peek(window).is_some() {
            self.links.unsynced.insert((from, to));
        }
        false
    }

    /// A finished role has received all its messages, even if it has no agent left to acknowledge them.
    pub(super) fn release_outlived(&mut self) {
        let mut held = Vec::new();
        for (&from, role) in self.roles.iter_mut() {
            for (_, outbox) in role.outboxes.iter_mut().filter(|(to, _)| self.config.outlived.contains(to)) {
                if outbox.held(u64::MAX, Incarnation(u64::MAX)) {
                    held.push(from);
                }
            }
        }
        for from in held {
            self.was_held(from);
        }
    }

    fn deliver_waiting(&mut self, from: RoleId, to: RoleId) {
        if self.outbox(from, to).is_some_and(|outbox| outbox.acked() < outbox.sent()) {
            self.deliver(from, to);
        }
    }

    /// Delivers the messages between two roles of this agent, as far as the receiver has capacity.
    fn deliver(&mut self, from: RoleId, to: RoleId) {
        let mut moved = false;
        while let Some(message) = self.next_local(from, to) {
            let index = message.index;
            match self.accept(from, to, message) {
                Arrival::Accepted | Arrival::Duplicate | Arrival::Undone => {}
                Arrival::Full | Arrival::Early => break,
                Arrival::Gap => {
                    let sender = self.config.image.role_name(from);
                    self.effects.fault(to, format!("message {index} of {sender}, which runs here too, is missing"));
                    break;
                }
            }
            let Some(outbox) = self.outbox(from, to) else { break };
            outbox.advance();
            // A local acknowledgement is never stale.
            outbox.held(index, Incarnation(u64::MAX));
            moved = true;
        }
        if moved {
            self.ready.insert(to);
            self.was_held(from);
        }
    }

    fn next_local(&mut self, from: RoleId, to: RoleId) -> Option<Arc<Message>> {
        let outbox = self.outbox(from, to)?;
        outbox.use_route(LOCAL);
        outbox.peek(usize::MAX).map(Arc::clone)
    }

    /// A message has arrived for a role of this agent.
    fn accept(&mut self, from: RoleId, to: RoleId, message: Arc<Message>) -> Arrival {
        self.links.arrivals += 1;
        let Some(mut scope) = Scope::of(to, self.roles, self.config, self.effects) else { return Arrival::Early };
        // Past the limit, senders wait until the stable line rises.
        let full = pressure::retains_too_much(self.config, scope.role, from);
        // A role that receives no more would otherwise keep its senders from finishing.
        let room = match full {
            true => 0,
            false if scope.role.has_finished_events() => usize::MAX,
            false => self.config.setup.limits.channel_bytes,
        };
        let Some(inbox) = scope.role.inbox(from) else { return Arrival::Early };
        let arrival = inbox.accept(Arc::clone(&message), self.links.arrivals, room);
        match arrival {
            Arrival::Accepted => self.disk.message(to, from, Direction::Receive, message),
            Arrival::Undone => self.links.fenced += 1,
            Arrival::Full => {
                if full {
                    scope.role.pressure.refuses = true;
                    scope.hold_at_limit(Hold::Messages);
                    pressure::relieve(&mut scope);
                }
                // If the receiver is blocked too, no later message of this channel will fit either.
                if waits::is_reported(scope.role) && !scope.role.reported_full.contains(&from) {
                    waits::report(&mut scope);
                }
            }
            Arrival::Duplicate | Arrival::Gap | Arrival::Early => {}
        }
        arrival
    }

    /// The receivers' agents hold more of a role's messages.
    fn was_held(&mut self, from: RoleId) {
        let Some(mut scope) = self.scope(from) else { return };
        checkpoints::store(&mut scope);
        if scope.role.wait == Some(Wait::Capacity) || matches!(scope.role.stage, Stage::Exited(_)) {
            self.ready.insert(from);
        }
    }

    /// Accepts messages from another agent. Returns, by channel, whether a message must be sent again and whether the receiver is
    /// unknown here.
    pub(super) fn incoming(&mut self, parcels: Vec<RoutedMessage>) -> BTreeMap<(RoleId, RoleId), (bool, bool)> {
        let mut channels = BTreeMap::new();
        for RoutedMessage { from, to, message } in parcels {
            let (again, unknown) = channels.entry((from, to)).or_insert((false, false));
            match self.accept(from, to, message) {
                Arrival::Accepted => _ = self.ready.insert(to),
                Arrival::Duplicate | Arrival::Undone => {}
                Arrival::Gap | Arrival::Full => *again = true,
                Arrival::Early => *unknown = true,
            }
        }
        channels
    }

    pub(super) fn acknowledged(&mut self, answer: &Acknowledgement, now: Instant) {
        let (from, to, incarnation) = (answer.from, answer.to, answer.incarnation);
        // A receiver that has been rolled back since may have lost what it held.
        let known = self.config.incarnations.get(to.index()).copied().unwrap_or_default();
        let outdated = self.config.durable && answer.receiver > Incarnation(0) && answer.receiver < known;
        let Some(outbox) = self.outbox(from, to) else { return };
        if outdated || (!answer.unknown && outbox.is_older(incarnation)) {
            // A resent message may have arrived there before the order did, so it is sent once more.
            return outbox.unknown(now);
        }
        if answer.unknown {
            outbox.unknown(now);
        } else if answer.again {
            outbox.again(answer.held, incarnation, now);
        } else {
            outbox.held(answer.held, incarnation);
        }
        self.links.dirty.insert((from, to));
        self.was_held(from);
    }

    /// Restarting roles may have lost their messages with a disk, so their peers send them again.
    ///
    /// So may a role that continues in a later incarnation than was `known`: the order that restarted it never arrived here.
    pub(super) fn send_again(&mut self, orders: &[RoleOrder], known: &[Incarnation]) {
        for (peer, order) in (0u16..).map(RoleId).zip(orders).filter(|_| self.config.durable) {
            let base = order.restart.as_ref().and_then(|restart| self.config.base_of(peer, restart));
            let missed = known.get(peer.index()).is_some_and(|known| *known < order.incarnation);
            if base.is_none() && !missed {
                continue;
            }
            for (&id, role) in self.roles.iter_mut() {
                if let Some(outbox) = role.outbox(peer) {
                    outbox.rewind(base.as_ref().map_or(0, |base| base.received.get(id)));
                }
            }
        }
    }

    /// Marks the channels whose backoff is over.
    pub(super) fn resume(&mut self, now: Instant) {
        for (&from, role) in self.roles.iter_mut() {
            let resumed = role.outboxes.iter_mut().filter_map(|(&to, outbox)| outbox.resume(now).then_some((from, to)));
            self.links.dirty.extend(resumed);
        }
    }

    /// Reports the roles that wait for agents that have been unreachable for too long.
    pub(super) fn report_unreachable(&mut self, now: Instant) {
        for (address, since) in &mut self.links.unreached {
            if since.take_if(|since| *since + UNREACHABLE_TIMEOUT <= now).is_none() {
                continue;
            }
            let there = |to: &RoleId| self.config.places.get(to.index()).filter(|place| place.address == *address);
            for (&id, role) in self.roles.iter_mut() {
                let mut open = role.outboxes.iter().filter(|(_, outbox)| outbox.acked() < outbox.sent());
                let Some(agent) = open.find_map(|(to, _)| there(to)).map(|place| place.agent.clone()) else { continue };
                self.effects.warn(id, format!("waits: agent `{agent}` at {address} cannot be reached"));
                let mut scope = Scope { id, role, config: self.config, effects: self.effects };
                scope.hold(Hold::Unreachable { agent, address: address.clone() });
            }
        }
    }

    pub(super) fn connected(&mut self, address: &str) {
        self.links.unreached.remove(address);
        for (&id, role) in self.roles.iter_mut() {
            let mut scope = Scope { id, role, config: self.config, effects: self.effects };
            scope.release(|hold| matches!(hold, Hold::Unreachable { address: at, .. } if at == address));
            let there = (0u16..).map(RoleId).zip(&self.config.places).filter(|(_, place)| place.address == address);
            self.links.dirty.extend(there.map(|(to, _)| (id, to)));
        }
    }
}
