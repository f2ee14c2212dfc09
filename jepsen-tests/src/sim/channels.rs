//! Messages between agents, and handovers of roles that move.

use std::time::Duration;

use rekindle_deployment_core::{Acknowledgement, ArrivingRole, Session};
use rekindle_statemachine::ids::Incarnation;

use super::agent::Answer;
use super::world::World;

/// How long a moved role's messages are requested from its previous agent before they count as lost.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Whether the network between two agents is not partitioned.
    fn are_connected(&self, one: usize, other: usize) -> bool {
        self.apart.get(&(one.min(other), one.max(other))).is_none_or(|until| *until <= self.now)
    }

    /// The agent that listens at an address, if it is reachable from `at`.
    fn reached(&self, at: usize, address: &str) -> Option<usize> {
        let there = self.agents.iter().position(|agent| agent.runs && agent.address == address)?;
        (self.is_awake(there) && self.are_connected(at, there)).then_some(there)
    }

    /// Connects one of an agent's disconnected streams. Returns whether there was one with a reachable peer.
    pub(super) fn connect(&mut self, at: usize) -> bool {
        let open = self.agents[at]
            .streams
            .0
            .iter()
            .find(|(address, stream)| stream.route.is_none() && self.reached(at, address).is_some());
        let Some(address) = open.map(|(address, _)| address.clone()) else { return false };
        let route = self.next_number();
        if let Some(stream) = self.agents[at].streams.0.get_mut(&address) {
            stream.route = Some(route);
        }
        self.with(at, |session, _| session.connected(&address));
        true
    }

    /// Delivers a few of an agent's outgoing messages to another agent. Returns whether any could be delivered.
    pub(super) fn carry(&mut self, at: usize) -> bool {
        let mut full = self.agents[at].streams.0.iter().filter(|(_, stream)| !stream.parcels.is_empty());
        let ready = full.find_map(|(address, _)| {
            let there = self.reached(at, address).filter(|there| self.agents[*there].until.slow <= self.now)?;
            Some((address.clone(), there))
        });
        let Some((address, there)) = ready else { return false };
        let count = 1 + self.dice.below(3);
        let Some(stream) = self.agents[at].streams.0.get_mut(&address) else { return false };
        let route = stream.route;
        let parcels: Vec<_> = stream.parcels.drain(..count.min(stream.parcels.len())).collect();
        let channels: Vec<_> = parcels.iter().map(|parcel| (parcel.from, parcel.to)).collect();
        let taken = self.with(there, |session, now| {
            let said = session.incoming(parcels, now);
            (said, session.asked())
        });
        let (said, asked) = taken.unwrap_or_else(|| {
            let none = Incarnation(0);
            let unknown = |(from, to)| Acknowledgement {
                from,
                to,
                held: 0,
                again: false,
                unknown: true,
                incarnation: none,
                receiver: none,
            };
            (channels.into_iter().map(unknown).collect(), 0)
        });
        self.agents[there].answers.push(asked, Answer { to: at, address, route, said });
        self.release(there);
        true
    }

    /// Delivers an agent's acknowledgements whose messages are on its disk.
    pub(super) fn release(&mut self, at: usize) {
        let synced = self.agents[at].session.as_ref().map_or(0, Session::synced);
        while let Some(Answer { to, address, route, said }) = self.agents[at].answers.release(synced) {
            let stream = self.agents[to].streams.0.get_mut(&address);
            if let Some(stream) = stream.filter(|stream| route.is_some() && stream.route == route) {
                stream.answers.extend(said);
            }
        }
    }

    /// Delivers the pending acknowledgements of one stream to an agent. Returns whether there were any.
    pub(super) fn hear_answers(&mut self, at: usize) -> bool {
        let streams = &mut self.agents[at].streams.0;
        let Some(stream) = streams.values_mut().find(|stream| !stream.answers.is_empty()) else { return false };
        let answers: Vec<_> = stream.answers.drain(..).collect();
        self.with(at, |session, now| session.acknowledged(&answers, now));
        true
    }

    /// Breaks the streams for which `meant(sender, receiver)` is true.
    pub(super) fn cut_streams(&mut self, meant: impl Fn(usize, Option<usize>) -> bool) {
        for at in 0..self.agents.len() {
            let addresses: Vec<String> = self.agents[at].streams.0.keys().cloned().collect();
            for address in addresses {
                let there = self.agents.iter().position(|agent| agent.runs && agent.address == address);
                if !meant(at, there) {
                    continue;
                }
                let was_up = self.agents[at].streams.0.get_mut(&address).is_some_and(super::network::Stream::cut);
                if was_up {
                    self.with(at, |session, now| session.disconnected(&address, now));
                }
            }
        }
    }

    /// Fetches a role's data from its former agent, for a directive that waits for it.
    pub(super) fn fetch(&mut self, at: usize) -> bool {
        let Some((_, arriving, since)) = &self.agents[at].awaiting else { return false };
        let Some(ArrivingRole { role, incarnation, former, .. }) = arriving.first().cloned() else { return false };
        let late = *since + HANDOVER_TIMEOUT <= self.now;
        let Some(there) = self.reached(at, &former.address) else {
            return late && self.brought(at, None);
        };
        let Some(Some(_)) = self.with(there, |session, _| session.start_handover(role, incarnation)) else {
            return self.brought(at, None);
        };
        if self.agents[there].has_process(role) {
            // The role's old process still has output to be read.
            return false;
        }
        let role_data = self.with(there, |session, _| session.start_handover(role, incarnation)).flatten();
        self.brought(at, role_data)
    }

    fn brought(&mut self, at: usize, role_data: Option<rekindle_deployment_core::store::StoredRole>) -> bool {
        let Some((_, arriving, _)) = &mut self.agents[at].awaiting else { return false };
        let missing = arriving.remove(0);
        let complete = arriving.is_empty();
        let role = missing.role;
        self.tell(at, || format!("the messages of role {} arrive: {}", role.0, role_data.is_some()));
        let Some(role_data) = role_data else {
            self.agents[at].awaiting = None;
            self.with(at, |session, _| session.handover_failed(missing));
            return true;
        };
        self.with(at, |session, _| session.accept_handover(role, role_data));
        if complete && let Some((order, ..)) = self.agents[at].awaiting.take() {
            self.apply_order(at, order);
        }
        true
    }
}
