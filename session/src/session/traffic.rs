//! Messages between roles of one agent, and from and to other agents.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::command::Hold;
use rekindle_statemachine::ids::{AgentId, Incarnation};

use super::time::PATIENCE;
use super::{Session, Wire};
use crate::channel::inbox::Arrival;
use crate::channel::message::{Acknowledgement, Message, Parcel};
use crate::channel::outbox::LOCAL;
use crate::role::{Role, Stage, Wait};
use crate::store::Change;

impl Session {
    /// A role sent something: hands it over if the peer is here, else marks the channel for [`Session::pump`].
    pub(super) fn forward(&mut self, from: RoleId, to: RoleId) {
        if self.is_here(to) {
            self.deliver(from, to);
        } else {
            self.stirred.insert((from, to));
        }
    }

    /// Everything may have changed its way: after a `Restore`.
    pub(super) fn stir_everything(&mut self) {
        let here: Vec<RoleId> = self.roles.keys().copied().collect();
        for from in here {
            self.ready.insert(from);
            self.store_checkpoints(from);
            let receivers = self.roles.get(&from).into_iter().flat_map(|role| role.outboxes.keys());
            self.stirred.extend(receivers.map(|&to| (from, to)));
        }
    }

    /// Transmits whatever can be transmitted now.
    pub fn pump(&mut self, wire: &mut impl Wire, now: Instant) {
        while let Some((from, to)) = self.stirred.pop_first() {
            if self.is_here(to) {
                self.deliver(from, to);
                self.settle(now);
            } else {
                self.transmit(from, to, wire, now);
            }
        }
    }

    fn transmit(&mut self, from: RoleId, to: RoleId, wire: &mut impl Wire, now: Instant) {
        let (window, synced) = (self.setup.limits.window_bytes, self.ledger.synced());
        let Some(place) = self.places.get(to.index()) else { return };
        if self.runs && self.outlived.contains(&to) {
            self.let_go_of_the_done();
            return self.settle(now);
        }
        let route = wire.route(&place.address);
        let Some(outbox) = self.roles.get_mut(&from).and_then(|role| role.outbox(to)) else { return };
        let Some(route) = route else {
            if outbox.acked() < outbox.sent() && !place.address.is_empty() {
                self.unreached.entry(place.address.clone()).or_insert(Some(now));
            }
            return;
        };
        outbox.use_route(route);
        while let Some(message) = outbox.peek_synced(window, synced) {
            let parcel = Parcel { from, to, message: Arc::clone(message) };
            if !wire.transmit(&place.address, route, parcel) {
                outbox.pause_until(now);
                return;
            }
            outbox.advance();
        }
        if outbox.peek(window).is_some() {
            self.unsynced.insert((from, to));
        }
    }

    /// Hands over everything that a role has sent to a role of the same agent, as far as there is room.
    fn deliver(&mut self, from: RoleId, to: RoleId) {
        let mut moved = false;
        while let Some(message) = self.next_local(from, to) {
            let index = message.index;
            match self.accept(from, to, message) {
                Arrival::Accepted | Arrival::Duplicate | Arrival::Undone => {}
                Arrival::Full | Arrival::Early => break,
                Arrival::Gap => {
                    self.fault(
                        to,
                        format!("message {index} of {}, which runs here too, is missing", self.role_name(from)),
                    );
                    break;
                }
            }
            let Some(outbox) = self.role(from).and_then(|role| role.outbox(to)) else { break };
            outbox.advance();
            // Nothing can be older than what happens here and now.
            outbox.held(index, Incarnation(u64::MAX));
            moved = true;
        }
        if moved {
            self.ready.insert(to);
            self.was_held(from);
        }
    }

    fn next_local(&mut self, from: RoleId, to: RoleId) -> Option<Arc<Message>> {
        let outbox = self.role(from)?.outbox(to)?;
        outbox.use_route(LOCAL);
        outbox.peek(usize::MAX).map(Arc::clone)
    }

    /// A message came to a role of this agent.
    fn accept(&mut self, from: RoleId, to: RoleId, message: Arc<Message>) -> Arrival {
        let room = self.setup.limits.channel_bytes;
        self.arrivals += 1;
        let order = self.arrivals;
        // Past the limit, senders wait until the stable line rises.
        let full = self.roles.get(&to).is_some_and(|role| self.retains_too_much(role, from));
        let Some(role) = self.role(to) else { return Arrival::Early };
        // Whoever receives no more would otherwise keep others from their end.
        let room = if full {
            0
        } else if role.is_through() {
            usize::MAX
        } else {
            room
        };
        let arrival = role.inbox(from).map_or(Arrival::Early, |inbox| inbox.accept(Arc::clone(&message), order, room));
        if arrival == Arrival::Full {
            if full {
                role.pressure.refuses = true;
                self.hold_at_limit(to, Hold::Messages);
                self.relieve_pressure(to);
            }
            self.found_no_room(to, from);
        } else if arrival == Arrival::Undone {
            self.fenced += 1;
        } else if arrival == Arrival::Accepted {
            self.ledger.ask(|| Change::Message { role: to, peer: from, direction: Direction::Receive, message });
        }
        arrival
    }

    /// Messages that were dropped as they came because a recovery had undone them, since this was last asked.
    pub fn take_fenced(&mut self) -> u64 {
        std::mem::take(&mut self.fenced)
    }

    /// Receivers' supervisors hold more of what a role sent.
    pub(super) fn was_held(&mut self, from: RoleId) {
        self.store_checkpoints(from);
        let waits = |role: &mut Role| role.wait == Some(Wait::Room) || matches!(role.stage, Stage::Exited(_));
        if self.role(from).is_some_and(waits) {
            self.ready.insert(from);
        }
    }

    /// A role received a message: a peer on this agent may have more that had no room.
    pub(super) fn made_room(&mut self, from: RoleId, to: RoleId) {
        let waiting =
            self.role(from).and_then(|role| role.outbox(to)).is_some_and(|outbox| outbox.acked() < outbox.sent());
        if waiting {
            self.deliver(from, to);
        }
    }

    /// Messages from another agent; the answer has one entry per channel among them. It counts, and may be sent, once the
    /// changes asked for so far are on disk.
    pub fn incoming(&mut self, parcels: Vec<Parcel>, now: Instant) -> Vec<Acknowledgement> {
        let mut answers = BTreeMap::new();
        for Parcel { from, to, message } in parcels {
            let answer = answers.entry((from, to)).or_insert((false, false));
            match self.accept(from, to, message) {
                Arrival::Accepted => {
                    self.ready.insert(to);
                }
                Arrival::Duplicate | Arrival::Undone => {}
                Arrival::Gap | Arrival::Full => answer.0 = true,
                Arrival::Early => answer.1 = true,
            }
        }
        self.settle(now);
        answers.into_iter().map(|((from, to), (again, unknown))| self.answer(from, to, again, unknown)).collect()
    }

    fn answer(&mut self, from: RoleId, to: RoleId, again: bool, unknown: bool) -> Acknowledgement {
        let receiver = self.role(to).map_or(Incarnation(0), |role| role.incarnation);
        let known = self.role(to).and_then(|role| role.inbox(from)).map(|inbox| (inbox.held(), inbox.sender()));
        let (held, incarnation) = known.unwrap_or_default();
        Acknowledgement { from, to, held, again, unknown, incarnation, receiver }
    }

    /// Another agent's answers to messages of roles of this agent.
    pub fn acknowledged(&mut self, answers: &[Acknowledgement], now: Instant) {
        for answer in answers {
            let (from, to, incarnation) = (answer.from, answer.to, answer.incarnation);
            let outdated = self.is_outdated(to, answer.receiver);
            let Some(outbox) = self.role(from).and_then(|role| role.outbox(to)) else { continue };
            if outdated || (!answer.unknown && outbox.is_older(incarnation)) {
                // It says nothing of what stands. What was sent again may have got there before the order did: it goes once more.
                outbox.unknown(now);
                continue;
            }
            if answer.unknown {
                outbox.unknown(now);
            } else if answer.again {
                outbox.again(answer.held, incarnation, now);
            } else {
                outbox.held(answer.held, incarnation);
            }
            self.stirred.insert((from, to));
            self.was_held(from);
        }
        self.settle(now);
    }

    /// Whether an answer is from before its receiver was sent back: it may have lost since what it held, and then it is sent all
    /// of that again.
    fn is_outdated(&self, receiver: RoleId, incarnation: Incarnation) -> bool {
        let known = self.incarnations.get(receiver.index()).copied().unwrap_or_default();
        self.is_durable() && incarnation > Incarnation(0) && incarnation < known
    }

    /// The connection to the agent at `address` is gone.
    pub fn disconnected(&mut self, address: &str, now: Instant) {
        self.unreached.entry(address.to_owned()).or_insert(Some(now));
    }

    /// Says which roles wait for agents that have been out of reach for too long.
    pub(super) fn tell_unreached(&mut self, now: Instant) {
        let due = |since: &mut Option<Instant>| since.take_if(|since| *since + PATIENCE <= now).is_some();
        let due: Vec<String> =
            self.unreached.iter_mut().filter_map(|(address, since)| due(since).then(|| address.clone())).collect();
        for address in due {
            let there = |to: &RoleId| self.places.get(to.index()).filter(|place| place.address == address);
            let waits = |role: &Role| {
                let open = role.outboxes.iter().filter(|(_, outbox)| outbox.acked() < outbox.sent());
                open.filter_map(|(to, _)| there(to)).map(|place| place.agent.clone()).next()
            };
            let waiting: Vec<(RoleId, AgentId)> =
                self.roles.iter().filter_map(|(id, role)| Some((*id, waits(role)?))).collect();
            for (id, agent) in waiting {
                self.complain(id, format!("waits: agent `{agent}` at {address} cannot be reached"));
                self.hold(id, Hold::Unreachable { agent, address: address.clone() });
            }
        }
    }

    /// There is a new connection to the agent at `address`.
    pub fn connected(&mut self, address: &str) {
        self.unreached.remove(address);
        for id in self.roles.keys().copied().collect::<Vec<_>>() {
            self.release(id, |hold| matches!(hold, Hold::Unreachable { address: at, .. } if at == address));
        }
        let there = self.places.iter().enumerate().filter(|(_, place)| place.address == address);
        let there: Vec<RoleId> = there.filter_map(|(index, _)| u16::try_from(index).ok().map(RoleId)).collect();
        for &from in self.roles.keys() {
            self.stirred.extend(there.iter().map(|&to| (from, to)));
        }
    }
}
