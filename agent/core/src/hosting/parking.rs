//! Keeps recently evicted sessions that are expensive to replay, with their idle instances, while a memory budget allows.
//!
//! A chat waits for a person between its turns, and would otherwise replay its whole history for each. Parking is only a cache: the
//! cluster does not know of it, and a parked instance belongs to no pool, so it delays no drain and its loss is no failure. The leader
//! announces terminations and erasures to all agents, so that no worker keeps what those have ended.
//!
//! Invariant: a parked instance gets no frame but `abort`, and is aborted if it sends any but `idle`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_model::directive::Assignment;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::{DEFAULT_EVICT_AFTER_MS, RevisionSpec};
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::attached::Stage;
use super::host::Host;
use super::hosted::{HostedSession, PlacedInstance};
use super::{Effect, ProcessId};

/// What an idle instance takes in its agent and in a Python worker together, besides its session's records.
const INSTANCE_BYTES: usize = 64 << 10;

/// Which evicted sessions an agent keeps, and for how long.
#[derive(Clone, Copy, Debug)]
pub struct ParkingLimits {
    /// An app that has chosen another `evict_after` than this wants its roles to leave at that time.
    pub evict_after_ms: u64,
    /// A smaller session replays at little cost.
    pub min_bytes: usize,
    /// The sessions that have waited longest leave when all of them take more memory than this, in the agent and its workers.
    pub budget_bytes: usize,
    pub time_ms: u64,
}

impl Default for ParkingLimits {
    fn default() -> Self {
        ParkingLimits {
            evict_after_ms: DEFAULT_EVICT_AFTER_MS,
            min_bytes: 16 << 10,
            budget_bytes: 128 << 20,
            time_ms: 600_000,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Parking {
    /// `None` if no session is parked.
    pub(super) limits: Option<ParkingLimits>,
    sessions: BTreeMap<Generation, Parked>,
    instances: BTreeMap<InstanceId, (ProcessId, Generation)>,
    expiries: BTreeSet<(EntryTime, Generation)>,
    bytes: usize,
}

#[derive(Debug)]
struct Parked {
    hosted: Box<HostedSession>,
    instances: Vec<(RoleId, InstanceId, ProcessId)>,
    bytes: usize,
    expiry: EntryTime,
}

impl Parking {
    /// The size from which a session of this revision is parked.
    pub(super) fn threshold(&self, spec: &RevisionSpec) -> Option<usize> {
        let limits = self.limits.filter(|limits| spec.evict_after_ms == Some(limits.evict_after_ms))?;
        // The eviction of these also stores checkpoints or messages, or frees other agents and resources.
        let releases_more = spec.has_nondeterministic_role()
            || spec.spans_services()
            || spec.spread.is_some()
            || spec.roles.iter().any(|role| !role.resources.is_empty() || role.replicas.is_some());
        (!releases_more).then_some(limits.min_bytes)
    }

    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.expiries.first().map(|(at, _)| *at)
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = (ProcessId, InstanceId)> {
        self.instances.iter().map(|(id, (process, _))| (*process, *id))
    }

    fn take(&mut self, generation: Generation) -> Option<Parked> {
        let parked = self.sessions.remove(&generation)?;
        self.expiries.remove(&(parked.expiry, generation));
        self.bytes -= parked.bytes;
        for (_, id, _) in &parked.instances {
            self.instances.remove(id);
        }
        Some(parked)
    }
}

/// Parks a session that has left this agent, or returns it.
pub(super) fn park(
    host: &mut Host,
    generation: Generation,
    hosted: Box<HostedSession>,
    now: EntryTime,
) -> Option<Box<HostedSession>> {
    let Some((limits, weight)) = host.parking.limits.zip(hosted.session.parked_weight()) else { return Some(hosted) };
    let locate = |id: InstanceId| {
        let placed =
            host.instances.get(&id).filter(|it| it.abort_deadline.is_none() && is_lasting(host, it.process))?;
        Some((placed.role, id, placed.process))
    };
    let instances: Option<Vec<_>> = hosted.roles.iter().filter_map(|role| role.instance).map(locate).collect();
    // The roles hold the values of their records too.
    let bytes = 2 * weight + instances.as_ref().map_or(0, Vec::len) * INSTANCE_BYTES;
    let Some(instances) = instances.filter(|_| bytes <= limits.budget_bytes / 2) else { return Some(hosted) };
    for &(_, id, process) in &instances {
        host.forget(id);
        host.parking.instances.insert(id, (process, generation));
    }
    let expiry = EntryTime(now.0.saturating_add(limits.time_ms));
    host.parking.expiries.insert((expiry, generation));
    host.parking.bytes += bytes;
    host.parking.sessions.insert(generation, Parked { hosted, instances, bytes, expiry });
    None
}

/// Returns the parked session, with its instances back in their pools, if it can continue in this assignment. Discards it otherwise.
pub(super) fn reclaim(host: &mut Host, assignment: &Assignment) -> Option<Box<HostedSession>> {
    let session = assignment.generation;
    let Parked { mut hosted, instances, .. } = host.parking.take(session)?;
    hosted.session.adopt_deadlines(assignment);
    let is_usable = |&(role, _, process): &(RoleId, InstanceId, ProcessId)| {
        let worker = host.attached.workers.get(&process);
        is_lasting(host, process)
            && worker.is_none_or(|it| !it.grant.service.is_withdrawn && hosted.admits(&it.grant, role))
    };
    if hosted.binding != assignment.binding || !instances.iter().all(is_usable) || !hosted.session.precedes(assignment)
    {
        abort(host, &instances);
        return None;
    }
    for (role, id, process) in instances {
        host.instances.insert(id, PlacedInstance { process, session, role, seat: None, abort_deadline: None });
        host.pools.place_in(id, process);
    }
    Some(hosted)
}

/// Discards the session of an instance that has sent a frame, if it is parked.
pub(super) fn disturb(host: &mut Host, process: ProcessId, instance: InstanceId) {
    if let Some(&(_, session)) = host.parking.instances.get(&instance).filter(|(own, _)| *own == process) {
        discard(host, session);
    }
}

/// Discards the sessions that have an instance in one of these processes.
pub(super) fn clear(host: &mut Host, is_affected: impl Fn(ProcessId) -> bool) {
    let affected = host.parking.instances.values().filter(|(process, _)| is_affected(*process));
    for session in affected.map(|(_, session)| *session).collect::<Vec<_>>() {
        discard(host, session);
    }
}

/// Discards the sessions that have waited too long or exceed the budget.
pub(super) fn trim(host: &mut Host, now: EntryTime) {
    while let Some((&(expiry, session), limits)) = host.parking.expiries.first().zip(host.parking.limits)
        && (expiry <= now || host.parking.bytes > limits.budget_bytes)
    {
        discard(host, session);
    }
}

pub(super) fn discard(host: &mut Host, session: Generation) {
    if let Some(parked) = host.parking.take(session) {
        abort(host, &parked.instances);
    }
}

fn abort(host: &mut Host, instances: &[(RoleId, InstanceId, ProcessId)]) {
    for &(_, instance, process) in instances {
        if host.pools.get(process).is_some() && !host.attached.is_disconnected(process) {
            let header = ToWorker::Abort { abandoned: false, stopping: false };
            host.effects.push(Effect::Write(process, Frame { instance, header, body: Bytes::new() }));
        }
    }
}

/// Whether a process takes new instances, and stays when it has none.
fn is_lasting(host: &Host, process: ProcessId) -> bool {
    host.pools.is_lasting(process)
        && host.attached.workers.get(&process).is_none_or(|it| matches!(it.stage, Stage::Serving))
}
