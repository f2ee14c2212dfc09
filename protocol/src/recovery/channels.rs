//! Indexes a run's sends and receives by channel for the computation of the recovery line, which moves the roles' positions (the cut) only
//! backwards and asks which messages are in transit there.
//!
//! Positions are counted from the bases of the histories here, messages from the start of the session.
//!
//! Invariants
//! * a channel's `sent` and `received` are the numbers of its sends and receives before the positions of its two roles;
//! * message `i` of a channel is its `i`-th send and its `i`-th receive;
//! * no message is in transit at the bases.
//!
//! Long sessions have millions of events, so each takes only 12 bytes.

use std::collections::BTreeMap;

use crate::counts::Counts;
use crate::image::{Action, Direction, Image, RoleId, StateId};
use crate::recovery::run::{InTransit, RoleRun, Run, RunError};

/// Every queried role, and every channel that one of their events uses.
pub(super) struct Ledger<'a> {
    image: &'a Image,
    roles: Vec<Option<QueriedRole<'a>>>,
    channels: Vec<Channel>,
}

/// A role that the recovery table marks as possibly affected, so that its position is known. Its history is expanded into events.
pub(super) struct QueriedRole<'a> {
    pub(super) role: usize,
    pub(super) run: &'a RoleRun,
    pub(super) events: Vec<Event>,
    /// The role's position in the cut.
    pub(super) position: usize,
    initial: StateId,
    outgoing: Vec<usize>,
    incoming: Vec<usize>,
}

/// One completed event.
pub(super) struct Event {
    pub(super) after: StateId,
    channel: u32,
}

/// All messages from one role to another.
pub(super) struct Channel {
    pub(super) from: usize,
    pub(super) to: usize,
    /// Messages before the bases of both roles.
    before: usize,
    /// Position of the sender just before each later send.
    sends: Vec<u32>,
    /// Position of the receiver just before each later receive.
    receives: Vec<u32>,
    /// Sends before the cut.
    pub(super) sent: usize,
    /// Receives before the cut.
    pub(super) received: usize,
}

impl QueriedRole<'_> {
    /// Converts a ledger position to a session position.
    pub(super) fn absolute(&self, position: usize) -> u64 {
        self.run.history.base.position + position as u64
    }

    /// Converts a session position to a ledger position; `None` if it is before the base.
    pub(super) fn relative(&self, position: u64) -> Option<usize> {
        usize::try_from(position.checked_sub(self.run.history.base.position)?).ok()
    }

    /// The state at the cut.
    pub(super) fn state(&self) -> StateId {
        self.state_at(self.position)
    }

    fn state_at(&self, position: usize) -> StateId {
        match position.checked_sub(1) {
            Some(last) => self.events[last].after,
            None => self.initial,
        }
    }

    /// The action that follows the first `position` events.
    fn action<'i>(&self, image: &'i Image, position: usize) -> Option<&'i Action> {
        let step = *self.run.history.steps.get(position)?;
        let state = image.machines.get(self.role)?.state(self.state_at(position))?;
        state.edges.get(usize::from(step)).map(|edge| &edge.action)
    }
}

impl<'a> Ledger<'a> {
    /// The ledger at the current cut: every role at the end of its history.
    pub(super) fn of(run: &'a Run<'_>) -> Result<Self, RunError> {
        check_bases(run)?;
        let mut ledger = Ledger { image: run.image, roles: Vec::with_capacity(run.roles.len()), channels: Vec::new() };
        let mut numbers = BTreeMap::new();
        for (role, queried) in run.image.role_ids().zip(&run.roles) {
            let queried = match queried {
                Some(queried) => Some(ledger.expand_history(run, role, queried, &mut numbers)?),
                None => None,
            };
            ledger.roles.push(queried);
        }
        for (number, channel) in ledger.channels.iter().enumerate() {
            if let Some(sender) = &mut ledger.roles[channel.from] {
                sender.outgoing.push(number);
            }
            if let Some(receiver) = &mut ledger.roles[channel.to] {
                receiver.incoming.push(number);
            }
        }
        Ok(ledger)
    }

    /// Orders each role's channels by peer, instead of by first use.
    pub(super) fn sort_by_role(&mut self) {
        for queried in self.roles.iter_mut().flatten() {
            queried.outgoing.sort_unstable_by_key(|number| self.channels[*number].to);
            queried.incoming.sort_unstable_by_key(|number| self.channels[*number].from);
        }
    }

    fn expand_history(
        &mut self,
        run: &'a Run<'_>,
        role: RoleId,
        queried: &'a RoleRun,
        numbers: &mut BTreeMap<(usize, usize), usize>,
    ) -> Result<QueriedRole<'a>, RunError> {
        let Some(machine) = run.image.machine(role) else {
            return Err(RunError::RoleCount { expected: run.image.machines.len(), found: run.roles.len() });
        };
        let mut events = Vec::with_capacity(queried.history.steps.len());
        for (position, step) in queried.history.walk(machine).enumerate() {
            let broken = RunError::NotAPath { role, position: queried.history.base.position + position as u64 };
            let (action, after) = step.map_err(|_| broken)?;
            let (me, peer) = (role.index(), action.peer.index());
            if peer >= run.roles.len() {
                return Err(broken);
            }
            let ends = if action.direction == Direction::Send { (me, peer) } else { (peer, me) };
            let number = *numbers.entry(ends).or_insert_with(|| {
                self.channels.push(Channel::between(ends, before_base(queried, action)));
                self.channels.len() - 1
            });
            self.channels[number].extend(action.direction, small(position));
            events.push(Event { after, channel: small(number) });
        }
        Ok(QueriedRole {
            role: role.index(),
            run: queried,
            position: events.len(),
            events,
            initial: queried.history.base.state.unwrap_or(machine.initial),
            outgoing: Vec::new(),
            incoming: Vec::new(),
        })
    }

    pub(super) fn role(&self, role: usize) -> Option<&QueriedRole<'a>> {
        self.roles.get(role)?.as_ref()
    }

    pub(super) fn channel(&self, number: usize) -> &Channel {
        &self.channels[number]
    }

    /// The channels from a role to queried roles.
    pub(super) fn outgoing(&self, role: usize) -> Vec<usize> {
        self.role(role).map_or_else(Vec::new, |queried| self.inside(&queried.outgoing))
    }

    /// The channels to a role from queried roles.
    pub(super) fn incoming(&self, role: usize) -> Vec<usize> {
        self.role(role).map_or_else(Vec::new, |queried| self.inside(&queried.incoming))
    }

    fn inside(&self, numbers: &[usize]) -> Vec<usize> {
        let queried = |role: usize| self.role(role).is_some();
        let both = |number: &usize| queried(self.channels[*number].from) && queried(self.channels[*number].to);
        numbers.iter().copied().filter(both).collect()
    }

    /// Undoes a role's events past `position`.
    pub(super) fn move_back(&mut self, role: usize, position: usize) {
        let Some(queried) = &mut self.roles[role] else {
            return;
        };
        for event in &queried.events[position..queried.position] {
            let channel = &mut self.channels[event.channel as usize];
            if channel.from == role {
                channel.sent -= 1;
            } else {
                channel.received -= 1;
            }
        }
        queried.position = position;
    }

    /// The label of message `index`, from the history of its sender or else its receiver.
    pub(super) fn label(&self, channel: &Channel, index: usize) -> String {
        let event_of =
            |role: usize, position: Option<usize>| Some(self.role(role)?.action(self.image, position?)?.label.clone());
        event_of(channel.from, channel.send(index))
            .or_else(|| event_of(channel.to, channel.receive(index)))
            .unwrap_or_default()
    }

    /// Per peer, how many sends of this role precede the cut.
    pub(super) fn sent(&self, queried: &QueriedRole<'_>) -> Counts {
        let mut counts = queried.run.history.base.sent.clone();
        for channel in queried.outgoing.iter().map(|number| &self.channels[*number]) {
            counts.set(role_id(channel.to), channel.sent as u64);
        }
        counts
    }

    /// Per peer, how many receives of this role precede the cut.
    pub(super) fn received(&self, queried: &QueriedRole<'_>) -> Counts {
        let mut counts = queried.run.history.base.received.clone();
        for channel in queried.incoming.iter().map(|number| &self.channels[*number]) {
            counts.set(role_id(channel.from), channel.received as u64);
        }
        counts
    }

    /// All messages in transit at the cut between queried roles.
    pub(super) fn in_transit(&self) -> Vec<InTransit> {
        let mut messages = Vec::new();
        let mut between: Vec<&Channel> = self.channels.iter().collect();
        between.sort_by_key(|channel| (channel.from, channel.to));
        for channel in between {
            if self.role(channel.from).is_none() || self.role(channel.to).is_none() {
                continue;
            }
            let (from, to) = (role_id(channel.from), role_id(channel.to));
            for index in channel.received + 1..=channel.sent {
                messages.push(InTransit { from, to, index: index as u64, label: self.label(channel, index) });
            }
        }
        messages
    }
}

/// Narrows a position or channel number. No history that fits in memory exceeds `u32`.
fn small(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Converts a role index, which always fits `u16`, to its id.
pub(super) fn role_id(role: usize) -> RoleId {
    RoleId(u16::try_from(role).unwrap_or(u16::MAX))
}

/// The number of messages on an event's channel before the base of the role's history.
fn before_base(queried: &RoleRun, event: &Action) -> usize {
    let counts = match event.direction {
        Direction::Send => &queried.history.base.sent,
        Direction::Receive => &queried.history.base.received,
    };
    usize::try_from(counts.get(event.peer)).unwrap_or(usize::MAX)
}

/// Checks that no message is in transit at the bases of the histories.
fn check_bases(run: &Run<'_>) -> Result<(), RunError> {
    let base = |role: RoleId| Some(&run.roles.get(role.index())?.as_ref()?.history.base);
    for (from, sender) in run.image.role_ids().filter_map(|role| Some((role, base(role)?))) {
        let receivers = sender.sent.iter().filter_map(|(to, sent)| Some((to, sent, base(to)?.received.get(from))));
        if let Some((to, sent, received)) = receivers.into_iter().find(|(_, sent, received)| sent != received) {
            return Err(RunError::Bases { from, to, sent, received });
        }
        let senders =
            sender.received.iter().filter_map(|(peer, received)| Some((peer, base(peer)?.sent.get(from), received)));
        if let Some((peer, sent, received)) = senders.into_iter().find(|(_, sent, received)| sent != received) {
            return Err(RunError::Bases { from: peer, to: from, sent, received });
        }
    }
    Ok(())
}

impl Channel {
    fn between((from, to): (usize, usize), before: usize) -> Self {
        Channel { from, to, before, sends: Vec::new(), receives: Vec::new(), sent: before, received: before }
    }

    /// Position of the sender just before it sends message `index`, if it is known to have sent it.
    pub(super) fn send(&self, index: usize) -> Option<usize> {
        self.sends.get(index.checked_sub(self.before + 1)?).map(|&position| position as usize)
    }

    /// Position of the receiver just before it receives message `index`, if it is known to have received it.
    pub(super) fn receive(&self, index: usize) -> Option<usize> {
        self.receives.get(index.checked_sub(self.before + 1)?).map(|&position| position as usize)
    }

    /// Appends an event.
    fn extend(&mut self, direction: Direction, position: u32) {
        let (positions, count) = match direction {
            Direction::Send => (&mut self.sends, &mut self.sent),
            Direction::Receive => (&mut self.receives, &mut self.received),
        };
        positions.push(position);
        *count += 1;
    }
}
