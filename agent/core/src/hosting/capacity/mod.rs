//! Enforces an attached worker's `max_steps`. The worker serves several agents, so it owns its step slots (*places*),
//! and lends them to each agent on request.
//!
//! Invariants
//! * each `run` frame uses up one place that its worker has lent;
//! * between polls, the agent holds only the places of granted steps, so it cannot starve another agent.

mod lender;

use std::collections::BTreeMap;

use rekindle_model::ids::{EntryTime, Generation};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::InstanceId;

pub(super) use self::lender::{Claim, Lender};
use super::ProcessId;
use crate::session::Demand;

/// A session keeps its position in the queues for this many steps. Short sessions thus finish in order, and long ones starve no other.
const STEPS_PER_TURN: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Capacity {
    pub(super) lenders: BTreeMap<ProcessId, Lender>,
    turns: BTreeMap<Generation, Turn>,
    tickets: u64,
    /// The roles that are on their way to a worker with free places.
    pub(super) moves: BTreeMap<(Generation, RoleId), Move>,
    /// The workers for which no role could move, each with the time of the next search.
    pub(super) searches: BTreeMap<ProcessId, EntryTime>,
}

#[derive(Debug)]
pub(super) struct Turn {
    ticket: u64,
    steps_left: usize,
    /// How often each role has moved since it last got a place.
    pub(super) vain_moves: BTreeMap<RoleId, u32>,
}

#[derive(Debug)]
pub(super) struct Move {
    pub(super) to: ProcessId,
    pub(super) expires: EntryTime,
}

impl Capacity {
    pub(super) fn turn(&mut self, session: Generation) -> &mut Turn {
        self.turns.entry(session).or_insert_with(|| {
            self.tickets += 1;
            Turn { ticket: self.tickets, steps_left: STEPS_PER_TURN, vain_moves: BTreeMap::new() }
        })
    }

    pub(super) fn vain_moves(&self, session: Generation, role: RoleId) -> u32 {
        self.turns.get(&session).and_then(|turn| turn.vain_moves.get(&role)).copied().unwrap_or(0)
    }

    /// Counts up to `count` places against the session's turn, and returns how many.
    pub(super) fn spend_turn(&mut self, session: Generation, role: RoleId, count: usize) -> usize {
        let turn = self.turn(session);
        let count = count.min(turn.steps_left);
        turn.vain_moves.remove(&role);
        turn.steps_left -= if Mutant::EndlessTurn.is_injected() { 0 } else { count };
        if turn.steps_left == 0 {
            self.turns.remove(&session);
        }
        count
    }

    pub(super) fn set_demand(
        &mut self,
        (process, instance): (ProcessId, InstanceId),
        session: Generation,
        demand: Demand,
        now: EntryTime,
    ) {
        let ticket = (demand != Demand::default()).then(|| self.turn(session).ticket);
        let Some(lender) = self.lenders.get_mut(&process) else { return };
        let earlier = lender.remove(instance).filter(|claim| claim.demand.wanted > 0);
        if let Some(ticket) = ticket {
            lender.insert(instance, Claim { demand, ticket, since: earlier.map_or(now, |claim| claim.since) });
        }
    }

    /// Frees the places of an instance that gets no further `run` frame.
    pub(super) fn forget_instance(&mut self, process: ProcessId, instance: InstanceId) {
        if let Some(lender) = self.lenders.get_mut(&process) {
            lender.remove(instance);
        }
    }

    pub(super) fn forget_session(&mut self, session: Generation) {
        self.turns.remove(&session);
    }

    /// The number of steps that wait for a place in this worker.
    pub(super) fn waiting(&self, process: ProcessId) -> usize {
        self.lenders.get(&process).map_or(0, Lender::waiting)
    }

    /// Orders the workers for a role's next instance: first the destination of its move, and last the full ones.
    pub(super) fn rank(&self, role: (Generation, RoleId), process: ProcessId) -> (bool, bool) {
        (self.moves.get(&role).is_none_or(|it| it.to != process), self.waiting(process) > 0)
    }

    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.searches.values().copied().chain(self.moves.values().map(|it| it.expires)).min()
    }
}
