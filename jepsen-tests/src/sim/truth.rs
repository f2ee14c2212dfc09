//! What every role has really done, as its processes have it: the measure of all that is delivered and decided.
//!
//! A process that begins at some place takes over what stands before it, so what was undone is forgotten here when the next
//! process starts. Sends count from when the process has written them, receives from when it was answered.

use std::collections::BTreeMap;

use rekindle_protocol::image::{Direction, RoleId, StateId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RoleEvent {
    pub(super) direction: Direction,
    pub(super) peer: RoleId,
    pub(super) payload: Payload,
    /// The state after it.
    pub(super) after: StateId,
    /// What its process knows then, if it is one that knows something.
    pub(super) memory: u32,
}

/// What a message says: which one of its channel it is, and something that tells whose it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload {
    /// 1 for the first one of its channel.
    pub(super) index: u32,
    pub(super) mark: u32,
}

impl Payload {
    /// As JSON.
    pub(super) fn number(self) -> u64 {
        (u64::from(self.index) << 32) | u64::from(self.mark)
    }

    /// From JSON.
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
    /// The last process that was started.
    newest: u64,
    deeds: Vec<RoleEvent>,
    /// Payloads of the messages to each peer and from there.
    messages: BTreeMap<(Direction, RoleId), Vec<Payload>>,
}

impl GroundTruth {
    pub(super) fn new(roles: usize) -> Self {
        GroundTruth { roles: (0..roles).map(|_| SurvivingHistory::default()).collect() }
    }

    /// The last process of a role.
    pub(super) fn newest(&self, role: RoleId) -> u64 {
        self.roles[role.index()].newest
    }

    /// What a role has done.
    pub(super) fn deeds(&self, role: RoleId) -> &[RoleEvent] {
        &self.roles[role.index()].deeds
    }

    /// The messages that a role has exchanged with a peer.
    pub(super) fn messages(&self, role: RoleId, direction: Direction, peer: RoleId) -> &[Payload] {
        self.roles[role.index()].messages.get(&(direction, peer)).map_or(&[], Vec::as_slice)
    }

    /// A process starts for which the first `position` events of its role stand. Whether there were so many.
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

    /// The newest process of a role does the event after `at` others. The error is the one that it had done there before, if
    /// that was another one.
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
