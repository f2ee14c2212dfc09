//! Counts the free step slots (*places*) that one attached worker has lent to this agent, and queues the role instances
//! that wait for one.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::EntryTime;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{InstanceId, ToWorker};

use crate::session::Demand;

#[derive(Debug, Default)]
pub(in crate::hosting) struct Lender {
    pub(in crate::hosting) max_steps: usize,
    /// Requested, and not yet lent.
    asked: usize,
    /// Lent, and neither used nor returned.
    lent: usize,
    claims: BTreeMap<InstanceId, Claim>,
    total: Demand,
    /// The claims with waiting steps, by ticket.
    queue: BTreeSet<(u64, InstanceId)>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::hosting) struct Claim {
    pub(in crate::hosting) demand: Demand,
    pub(super) ticket: u64,
    pub(in crate::hosting) since: EntryTime,
}

impl Lender {
    pub(in crate::hosting) fn new(max_steps: usize) -> Self {
        Lender { max_steps, ..Lender::default() }
    }

    pub(super) fn insert(&mut self, instance: InstanceId, claim: Claim) {
        self.total.wanted += claim.demand.wanted;
        self.total.taken += claim.demand.taken;
        if claim.demand.wanted > 0 {
            self.queue.insert((claim.ticket, instance));
        }
        self.claims.insert(instance, claim);
    }

    pub(super) fn remove(&mut self, instance: InstanceId) -> Option<Claim> {
        let claim = self.claims.remove(&instance)?;
        self.total.wanted -= claim.demand.wanted;
        self.total.taken -= claim.demand.taken;
        self.queue.remove(&(claim.ticket, instance));
        Some(claim)
    }

    pub(in crate::hosting) fn queue(&self) -> impl Iterator<Item = (InstanceId, Claim)> {
        self.queue.iter().map(|(_, instance)| (*instance, self.claims[instance]))
    }

    pub(in crate::hosting) fn waiting(&self) -> usize {
        self.total.wanted
    }

    /// The lent places that no step has taken.
    pub(in crate::hosting) fn spare(&self) -> usize {
        self.lent.saturating_sub(if Mutant::PlaceTakenTwice.is_injected() { 0 } else { self.total.taken })
    }

    pub(in crate::hosting) fn is_asked(&self) -> bool {
        self.asked > 0
    }

    /// Handles `reserved`.
    pub(in crate::hosting) fn receive(&mut self, count: usize) {
        let count = count.min(self.asked);
        self.asked -= count;
        self.lent += count;
    }

    /// Counts a `run` frame.
    pub(in crate::hosting) fn spend(&mut self) {
        self.lent = self.lent.saturating_sub(1);
    }

    /// Takes back `run` frames that were never sent.
    pub(in crate::hosting) fn refund(&mut self, count: usize) {
        self.lent += count;
    }

    /// The frame that raises the open requests to this number, or to all of the worker's places.
    pub(in crate::hosting) fn ask(&mut self, wanted: usize) -> Option<ToWorker> {
        let count = wanted.min(self.max_steps).saturating_sub(self.asked);
        self.asked += count;
        (count > 0).then_some(ToWorker::Reserve { count })
    }

    /// The frame that returns the spare places.
    pub(in crate::hosting) fn give_back(&mut self) -> Option<ToWorker> {
        let count = if Mutant::SparePlaceKept.is_injected() { 0 } else { self.spare() };
        self.lent -= count;
        (count > 0).then_some(ToWorker::Unreserve { count })
    }
}
