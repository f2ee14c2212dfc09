//! Implements the `Engine` methods that add, drain and disconnect attached workers, which the agent calls as their connections change.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use rekindle_model::directive::attachment::WorkerGrant;
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::attached::Service;

use super::Engine;
use crate::hosting::attached::{Disconnection, Stage, Worker};
use crate::hosting::capacity::Lender;
use crate::hosting::host::Host;
use crate::hosting::{ProcessId, StepCounts, editions, leases, outages, parking, places, takeovers};

impl Engine {
    /// Adds a worker that has connected by itself.
    pub fn attach_worker(&mut self, grant: WorkerGrant) -> ProcessId {
        let process = self.host.pools.attach();
        self.host.attached.workers.insert(process, Worker { grant, stage: Stage::Serving });
        self.host.attached.check_soon();
        self.host.dirty.extend(outages::affected(&self.host));
        process
    }

    /// Stores the editions that a worker has named in its first frame.
    pub fn register_editions(&mut self, process: ProcessId, by_workflow: BTreeMap<String, u32>) {
        editions::register(&mut self.host, process, by_workflow);
    }

    /// Names the process of a worker that has just attached. Its attempts then outlive its connections.
    pub fn identify_worker(&mut self, connection: ProcessId, process: &str, now: EntryTime) {
        self.host.attached.identities.insert(connection, process.to_owned());
        takeovers::welcome(&mut self.host, process, connection, now);
    }

    /// Reports a renewal of the agent's own lease. Time without one does not count towards a takeover.
    pub fn extend_lease(&mut self, until: EntryTime, now: EntryTime) {
        self.host.attached.absences.extend_lease(until, now);
    }

    /// Changes which new instances an attached worker gets. If its version is withdrawn, its sessions start no further step here.
    pub fn grant_worker(&mut self, process: ProcessId, grant: WorkerGrant) {
        let Host { instances, sessions, dirty, .. } = &mut self.host;
        for placed in instances.values().filter(|placed| grant.service.is_withdrawn && placed.process == process) {
            sessions.entry(placed.session).and_modify(|hosted| hosted.session.depart());
            dirty.insert(placed.session);
        }
        self.host.attached.workers.entry(process).and_modify(|worker| worker.grant = grant);
        self.host.attached.check_soon();
    }

    /// Makes each step of a worker that has just attached wait for one of its places.
    pub fn bound_worker(&mut self, process: ProcessId, max_steps: NonZeroUsize) {
        self.host.capacity.lenders.insert(process, Lender::new(max_steps.get()));
    }

    /// Frees the places of `run` frames that the owner has dropped instead of writing them.
    pub fn refund_places(&mut self, process: ProcessId, count: usize) {
        self.host.capacity.lenders.entry(process).and_modify(|lender| lender.refund(count));
    }

    /// The service of each attached worker, with the steps that run or wait in that worker.
    pub fn step_counts(&self) -> impl Iterator<Item = (&Service, StepCounts)> {
        let counts = places::count(&self.host).into_iter();
        counts.filter_map(|(process, counts)| Some((&self.host.attached.workers.get(&process)?.grant.service, counts)))
    }

    /// Moves the instances off an attached worker, and then requests [`crate::Effect::Kill`]. They may use half of the grace period to reach a
    /// checkpoint, which leaves the other half for their last steps.
    pub fn drain_worker(&mut self, process: ProcessId, grace_ms: u64, now: EntryTime) {
        parking::clear(&mut self.host, |it| it == process);
        self.host.attached.set_stage(process, Stage::Draining(EntryTime(now.0.saturating_add(grace_ms / 2))));
    }

    /// Fences an attached worker. Its instances restart when they may be taken over, or at [`Engine::confirm_worker`].
    pub fn disconnect_worker(&mut self, process: ProcessId, disconnection: Disconnection) {
        self.host.attached.set_stage(process, Stage::Disconnected(disconnection));
        parking::clear(&mut self.host, |it| it == process);
    }

    /// Handles a disconnected worker's confirmation that no code of that connection runs. Its process may still hold attempts.
    pub fn confirm_worker(&mut self, process: ProcessId, now: EntryTime) {
        leases::end(&mut self.host, process, true, now);
    }

    /// Handles the end of a disconnected worker's process, which it has announced or which is proven.
    pub fn confirm_exit(&mut self, process: ProcessId, has_died: bool, now: EntryTime) {
        leases::end(&mut self.host, process, !has_died, now);
        takeovers::confirm(&mut self.host, process, has_died, now);
    }
}
