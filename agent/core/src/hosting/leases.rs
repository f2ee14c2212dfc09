//! Moves role instances away from attached workers that shut down or lose their lease, and onto newly connected ones.
//!
//! A session whose role has had no worker here for 1 s returns to the queue, unless that would roll back a role which has
//! one. If it then continues on another agent, its `start` has no `recovery`. A role whose service is [down](super::outages)
//! starts no instance, and so sends no session back.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Death;
use rekindle_model::report::Release;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{InstanceId, Restart, RestartKind};

use super::attached::{Absence, Disconnection, Stage, Worker};
use super::host::{ABSENT, Host, NO_PROCESS};
use super::{ProcessId, remote, takeovers};
use crate::supervisor::Failure;

const CHECK_INTERVAL_MS: u64 = 20;
/// A session whose role has had no worker for this long returns to the leader, which knows the workers of other agents and versions.
const WORKER_TIMEOUT_MS: u64 = 1_000;

/// Does what is due.
pub(super) fn check(host: &mut Host, now: EntryTime) {
    if host.attached.check_at.take_if(|at| *at <= now).is_none() {
        return;
    }
    for process in host.attached.workers.keys().copied().collect::<Vec<_>>() {
        match &host.attached.workers[&process].stage {
            Stage::Draining(deadline) => drain(host, process, *deadline, now),
            Stage::Disconnected(it) if it.lease_ends <= now || Mutant::ClosedSocketIsDeath.is_injected() => {
                end(host, process, false, now);
            }
            Stage::Disconnected(_) => _ = suspend(host, process, false, now),
            Stage::Serving => {}
        }
    }
    // An instance that still finds no worker joins the set again.
    for id in std::mem::take(&mut host.attached.waiting) {
        let Some(session) = host.instances.get(&id).map(|placed| placed.session) else { continue };
        if remote::unpark(host, session, id, now).is_none() && host.attached_worker_for(id).is_none() {
            give_back(host, id, now);
        }
    }
    let attached = &mut host.attached;
    attached.reported.retain(|id| attached.waiting.contains(id));
}

/// When to call [`check`] again.
pub(super) fn next_check(host: &mut Host, now: EntryTime) -> Option<EntryTime> {
    let attached = &mut host.attached;
    let soon = EntryTime(now.0 + CHECK_INTERVAL_MS);
    let of_workers = attached.workers.values().filter_map(|worker| match &worker.stage {
        Stage::Serving => None,
        Stage::Draining(_) => Some(soon),
        Stage::Disconnected(disconnection) => Some(disconnection.lease_ends),
    });
    attached.check_at = of_workers.chain(attached.waiting.first().map(|_| soon)).chain(attached.check_at).min();
    attached.check_at
}

fn drain(host: &mut Host, process: ProcessId, deadline: EntryTime, now: EntryTime) {
    let Some(instances) = host.pools.get(process).map(|it| &it.instances) else { return };
    if instances.is_empty() && !takeovers::is_recording(host, process) {
        return host.pools.kill(process);
    }
    for placed in instances.iter().filter_map(|id| host.instances.get(id)) {
        if let Some(hosted) = host.sessions.get_mut(&placed.session).filter(|_| placed.abort_deadline.is_none()) {
            let restart = Restart::new(RestartKind::Rejuvenation, "its worker is shutting down");
            hosted.session.vacate(placed.role, restart, deadline, now);
            host.dirty.insert(placed.session);
        }
    }
}

/// Releases the session of an instance that no worker serves, unless that would roll back a role which has one.
fn give_back(host: &mut Host, id: InstanceId, now: EntryTime) -> Option<()> {
    let placed = host.instances.get(&id)?;
    let hosted = host.sessions.get_mut(&placed.session)?;
    hosted.spread.parked.get(&id).filter(|parked| parked.since.0 + WORKER_TIMEOUT_MS <= now.0)?;
    let is_absent = |id: InstanceId| host.instances.get(&id).is_some_and(|it| it.process == ABSENT);
    if hosted.roles.iter().filter_map(|role| role.instance).any(is_absent) {
        return None;
    }
    let network = hosted.session.network();
    let reason = format!("no worker serves role `{}`", network.role_name(placed.role));
    let has_worker = |id: InstanceId| host.instances.get(&id).is_some_and(|it| it.process != NO_PROCESS);
    let mut served = network.role_ids().filter(|role| hosted.roles[role.index()].instance.is_some_and(has_worker));
    let may_leave = served.all(|role| hosted.session.is_at_checkpoint(role));
    drop(served);
    if hosted.session.is_trial() {
        hosted.session.residence.release(Release::Paused { reason, retry: None });
    } else if may_leave {
        let parked = hosted.spread.parked.iter();
        let restarts = parked.filter_map(|(id, it)| {
            Some(hosted.session.pending_restart(host.instances.get(id)?.role, it.restart()?.clone()))
        });
        host.attached.restarts.keep(placed.session, hosted.epoch, restarts.collect());
        hosted.session.residence.release(Release::Moved);
    } else if host.attached.reported.insert(id) {
        hosted.session.log(placed.role, "warning", reason, now);
    } else {
        return None;
    }
    host.dirty.insert(placed.session);
    Some(())
}

/// Takes the instances whose attempts have grants off a connection that has ended.
fn suspend(host: &mut Host, connection: ProcessId, is_confirmed: bool, now: EntryTime) -> Option<()> {
    let process = host.attached.identities.remove(&connection)?;
    let Worker { stage: Stage::Disconnected(disconnection), grant, .. } = host.attached.workers.get(&connection)?
    else {
        return None;
    };
    let (disconnection, app, lease_ms) = (disconnection.clone(), grant.service.app.clone(), grant.lease_ms);
    let mut instances = host.pools.get(connection).filter(|_| lease_ms > 0)?.instances.clone();
    // An `abort` that has cost the worker one connection would cost it the next one too.
    instances
        .retain(|id| !disconnection.is_fault || host.instances.get(id).is_some_and(|it| it.abort_deadline.is_none()));
    instances.retain(|id| takeovers::outlives_connection(host, *id));
    let is_alive =
        is_confirmed || host.attached.connection_of(&process).is_some() || !host.attached.absences.has_leader(now);
    let contact = EntryTime(disconnection.lease_ends.0.saturating_sub(lease_ms));
    for (id, failure) in failures(host, (connection, &app), &instances, &disconnection, is_alive) {
        let (process, connection, failure) = (process.clone(), Some(connection), Some(failure));
        let absence = Absence { process, connection, contact, failure, ..Absence::default() };
        takeovers::suspend(host, id, absence, (lease_ms, disconnection.is_fault), now);
    }
    Some(())
}

/// The failure of each instance of a connection that has ended.
fn failures(
    host: &mut Host,
    (process, app): (ProcessId, &str),
    instances: &BTreeSet<InstanceId>,
    disconnection: &Disconnection,
    is_alive: bool,
) -> Vec<(InstanceId, Failure)> {
    let charged = match host.stalls.verdict(process) {
        Some(verdict) if verdict.is_step_timeout || verdict.culprit.is_some() => verdict.culprit.into_iter().collect(),
        _ if instances.is_empty() || (is_alive && !disconnection.is_fault) => BTreeSet::new(),
        _ => blame(host, app, instances),
    };
    let cause = host.stalls.verdict(process).map_or(&disconnection.cause, |verdict| &verdict.cause);
    // Some of the worker's roles fail later, as when their steps may still run, but all are affected already.
    let absences = host.attached.absences.instances.iter().filter(|(_, it)| it.connection == Some(process));
    let remaining = host.pools.get(process).into_iter().flat_map(|it| &it.instances);
    let all = absences.map(|(id, _)| id).chain(remaining).chain(instances);
    let mut absent: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for placed in all.filter_map(|id| host.instances.get(id)).filter(|it| it.seat.is_none()) {
        absent.entry(placed.session).or_default().insert(placed.role, false);
    }
    let failure = |id: &InstanceId| {
        let others = host.instances.get(id).and_then(|placed| absent.get(&placed.session)).cloned().unwrap_or_default();
        let death = Some(Death { worker: process.0, others, ..Death::default() });
        Failure::Process { cause: cause.clone(), charged: charged.contains(id), death }
    };
    instances.iter().map(|id| (*id, failure(id))).collect()
}

/// Restarts the other instances of a disconnected worker, because it has confirmed their end or its lease has expired.
pub(super) fn end(host: &mut Host, process: ProcessId, is_confirmed: bool, now: EntryTime) -> Option<()> {
    host.attached.is_disconnected(process).then_some(())?;
    suspend(host, process, is_confirmed, now);
    let Worker { stage: Stage::Disconnected(disconnection), grant } = host.attached.workers.remove(&process)? else {
        return None;
    };
    host.dirty.extend(host.remnants.note_exit(process));
    let (instances, _) = host.pools.mark_dead(process, now)?;
    for (id, failure) in failures(host, (process, &grant.service.app), &instances, &disconnection, is_confirmed) {
        host.lose(id, Some(failure), now);
    }
    host.stalls.forget_process(process);
    host.pools.forget(process);
    Some(())
}

/// Counts a death against each busy instance. Returns the earlier suspects among them, if they are all of one session.
fn blame(host: &mut Host, app: &str, instances: &BTreeSet<InstanceId>) -> BTreeSet<InstanceId> {
    let (mut blamed, mut sessions, mut busy) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    let placements = instances.iter().filter_map(|id| host.instances.get(id));
    let in_step: BTreeSet<_> = placements
        .filter(|it| host.sessions.get(&it.session).is_some_and(|hosted| hosted.session.runs_a_step(it.role)))
        .map(|it| it.session)
        .collect();
    for (id, placed) in instances.iter().filter_map(|id| host.instances.get_key_value(id)) {
        let Some(session) = host.sessions.get(&placed.session).map(|hosted| &hosted.session) else { continue };
        // A role that only waits may not have said so yet, and would never make progress. A step of its session is the likelier cause.
        let is_bystander = in_step.contains(&placed.session) && !session.runs_a_step(placed.role);
        if is_bystander || session.is_blocked(placed.role) || session.awaits_place(placed.role) {
            continue;
        }
        if host.attached.suspects.is_suspect(placed.session, session, placed.role) {
            blamed.insert(*id, session.may_send(placed.role));
            sessions.insert(placed.session);
        }
        busy.push((placed.session, session, placed.role));
    }
    host.attached.suspects.note_death(app, &busy);
    // Likewise, the role whose turn it is in the protocol is a likelier cause than one that has to receive.
    let has_sender = blamed.values().any(|may_send| *may_send);
    blamed
        .into_iter()
        .filter(|(_, may_send)| sessions.len() == 1 && *may_send == has_sender)
        .map(|(id, _)| id)
        .collect()
}
