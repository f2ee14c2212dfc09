//! The state of one copy of a replicated role that survives the copy's restarts, such as its recent faults and its
//! backoff.

use rekindle_model::ids::EntryTime;
use rekindle_wire::frames::Restart;

use super::replica::Replica;

/// The first restart is immediate; the pause before later ones doubles from here.
const INITIAL_BACKOFF_MS: u64 = 50;
const MAX_BACKOFF_MS: u64 = 2_000;
/// A fault this long after the previous one counts as the first.
const BACKOFF_RESET_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Seat {
    pub(super) state: State,
    /// Why its next instance starts, unless that is the first.
    pub(super) restart: Option<Restart>,
    /// The transcript's end when the copy's process crashed. Cleared once a later instance has caught up or got further.
    pub(super) crashed_at: Option<u64>,
    pub(super) disagreements: u32,
    /// Recent faults, and the time of the last.
    faults: (u32, EntryTime),
    /// The earliest start of its next instance.
    pub(super) next_start: EntryTime,
}

#[derive(Debug, Default)]
pub(super) enum State {
    #[default]
    Absent,
    Voting(Box<Replica>),
    /// Its instance is aborted once the steps that it runs have ended.
    Leaving(Box<Replica>),
    Aborting,
}

impl Seat {
    pub(super) fn voter(&self) -> Option<&Replica> {
        if let State::Voting(replica) = &self.state { Some(replica) } else { None }
    }

    pub(super) fn voter_mut(&mut self) -> Option<&mut Replica> {
        if let State::Voting(replica) = &mut self.state { Some(replica) } else { None }
    }

    /// Its instance, unless that is being aborted.
    pub(super) fn replica_mut(&mut self) -> Option<&mut Replica> {
        if let State::Voting(replica) | State::Leaving(replica) = &mut self.state { Some(replica) } else { None }
    }

    pub(super) fn leave(&mut self, restart: Option<Restart>) {
        self.state = match std::mem::take(&mut self.state) {
            State::Voting(replica) => {
                self.restart = restart;
                State::Leaving(replica)
            }
            other => other,
        };
    }

    pub(super) fn back_off(&mut self, now: EntryTime) {
        let earlier = if now.0 < self.faults.1.0 + BACKOFF_RESET_MS { self.faults.0 } else { 0 };
        self.faults = (earlier + 1, now);
        let pause = earlier.checked_sub(1).map_or(0, |doublings| INITIAL_BACKOFF_MS << doublings.min(16));
        self.next_start = EntryTime(now.0 + pause.min(MAX_BACKOFF_MS));
    }
}
