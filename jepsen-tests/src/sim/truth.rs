//! The ground truth: the events that each role's processes have actually performed. Deliveries and decisions are checked against it.
//!
//! A process inherits the events before its start position, so rolled-back events are dropped here when the next
//! process starts. A send counts once the process has written it, and a receive once it has been answered.

use std::collections::BTreeMap;

use rekindle_protocol::image::{Direction, RoleId, StateId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RoleEvent {
    pub(super) direction: Direction,
    pub(super) peer: RoleId,
    pub(super) payload: Payload,
    /// The protocol state after the event.
    pub(super) after: StateId,
    /// The process's application state after the event, if it has any.
    pub(super) memory: u32,
}

/// A message's content: its index in its channel, and a mark that identifies its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload {
    /// Starts at 1 in each channel.
    pub(super) index: u32,
    pub(super) mark: u32,
}

impl Payload {
    /// Encodes it as a JSON number.
    pub(super) fn number(self) -> u64 {
        (u64::from(self.index) << 32) | u64::from(self.mark)
    }

    /// Decodes it from a JSON number.
    pub(super) fn of(number: u64) -> Self {
        let half = |number: u64| u32::try_from(number & u64::from(u32::MAX)).unwrap_or_default();
        Payload { index: half(number >> 32), mark: half(number) }
    }
}

#[derive(Debug, Default)]
pub(super) struct GroundTruth {
    roles: Vec<SurvivingHistory>,
}

#[derive(Debug, Default)]
struct SurvivingHistory {
    /// The incarnation of the latest process.
    newest: u64,
    deeds: Vec<RoleEvent>,
    /// Payloads of the messages sent to and received from each peer.
    messages: BTreeMap<(Direction, RoleId), Vec<Payload>>,
}

impl GroundTruth {
    pub(super) fn new(roles: usize) -> Self {
        GroundTruth { roles: (0..roles).map(|_| SurvivingHistory::default()).collect() }
    }

    /// The incarnation of a role's latest process.
    pub(super) fn newest(&self, role: RoleId) -> u64 {
        self.roles[role.index()].newest
    }

    /// A role's surviving events.
    pub(super) fn deeds(&self, role: RoleId) -> &[RoleEvent] {
        &self.roles[role.index()].deeds
    }

    /// The messages that a role has exchanged with a peer.
    pub(super) fn messages(&self, role: RoleId, direction: Direction, peer: RoleId) -> &[Payload] {
        self.roles[role.index()].messages.get(&(direction, peer)).map_or(&[], Vec::as_slice)
    }

    /// Records a process start that keeps the first `position` events of its role. Returns whether that many exist.
    pub(super) fn begin(&mut self, role: RoleId, incarnation: u64, position: usize) -> bool {
        let standing = &mut self.roles[role.index()];
        standing.newest = standing.newest.max(incarnation);
        while standing.deeds.len() > position {
            if let Some(RoleEvent { direction, peer, .. }) = standing.deeds.pop() {
                standing.messages.get_mut(&(direction, peer)).and_then(Vec::pop);
            }
        }
        standing.deeds.len() == position
    }

    /// Records the event at position `at` of a role's latest process. If a different event was recorded there, returns
    /// it as the error.
    pub(super) fn done(&mut self, role: RoleId, at: usize, deed: RoleEvent) -> Result<(), RoleEvent> {
        let standing = &mut self.roles[role.index()];
        match standing.deeds.get(at) {
            Some(before) if *before == deed => Ok(()),
            Some(before) => Err(*before),
            None => {
                standing.deeds.push(deed);
                standing.messages.entry((deed.direction, deed.peer)).or_default().push(deed.payload);
                Ok(())
            }
        }
    }
}
