//! Waits a limited time for an attached worker that has lost its connection while it ran steps. If it returns, the agent asks it for those
//! steps' outcomes; otherwise their roles restart in another worker.
//!
//! An outcome still counts after that delay, until the role starts in another process. That is a *takeover*. If the
//! step is not idempotent, the session lists it in `orphaned_steps` when it ends, unless a lookup finds its effect. If
//! the session pauses instead, `resume` first asks the process, and uses its success.
//!
//! Invariant: an absent instance counts as running until its process returns or confirms its end, or its delay has passed.

use bytes::Bytes;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::attached::Absence;
use super::host::{ABSENT, Host};
use super::hosted::{HostedSession, PlacedInstance};
use super::{Effect, ProcessId};
use crate::session::{Holdings, Session};
use crate::supervisor::Failure;

/// Keeps the header of a `reclaim` or `recorded` frame small.
const GRANTS_PER_FRAME: usize = 1_024;
/// For the `abort` of an instance whose session has left this agent.
const ABORT_TIMEOUT_MS: u64 = 30_000;

/// The session and role of an instance, unless a later assignment has replaced it.
fn owner(host: &mut Host, id: InstanceId) -> Option<(&mut Session, RoleId)> {
    let placed = host.instances.get(&id)?;
    let hosted = host.sessions.get_mut(&placed.session)?;
    (hosted.roles[placed.role.index()].instance == Some(id)).then_some((&mut hosted.session, placed.role))
}

/// Whether the instance's attempts have grants.
pub(super) fn outlives_connection(host: &mut Host, id: InstanceId) -> bool {
    host.attached.absences.departed.contains_key(&id)
        || owner(host, id).is_some_and(|(session, role)| session.holdings(role, 0).is_some())
}

/// Takes an instance off a connection that has ended. A failure that is already certain is handled at once.
pub(super) fn suspend(
    host: &mut Host,
    id: InstanceId,
    mut absence: Absence,
    (lease_ms, is_fault): (u64, bool),
    now: EntryTime,
) -> Option<()> {
    let placed = host.instances.get_mut(&id)?;
    host.capacity.forget_instance(placed.process, id);
    host.pools.remove(id, std::mem::replace(&mut placed.process, ABSENT));
    host.dirty.insert(placed.session);
    absence.delay_ms = if let Some((session, role)) = owner(host, id) {
        session.suspend(role, absence.failure.take_if(|_| is_fault), now);
        session.holdings(role, lease_ms).map_or(0, |holdings| holdings.delay_ms)
    } else {
        host.attached.absences.departed.get(&id).map_or(0, |holdings| holdings.delay_ms).max(lease_ms)
    };
    begin_absence(host, id, absence, now)
}

fn begin_absence(host: &mut Host, id: InstanceId, absence: Absence, now: EntryTime) -> Option<()> {
    let connection = host.attached.connection_of(&absence.process);
    host.attached.absences.insert(id, absence);
    reclaim(host, id, connection?, now)
}

/// Waits for the attempts that a newly assigned session has left in attached workers.
pub(super) fn adopt_all(host: &mut Host, session: Generation, now: EntryTime) {
    let roles = host.sessions.get(&session).map_or_default(|hosted| hosted.session.roles_with_grants());
    for role in roles.into_iter().filter(|_| !Mutant::GrantsDieWithAgent.is_injected()) {
        adopt(host, session, role, now);
    }
}

fn adopt(host: &mut Host, session: Generation, role: RoleId, now: EntryTime) -> Option<()> {
    let hosted = host.sessions.get_mut(&session)?;
    let process = hosted.session.adopt_attempts(role, now)?;
    let delay_ms = hosted.session.holdings(role, 0)?.delay_ms;
    host.last_instance += 1;
    let id = InstanceId(host.last_instance);
    hosted.roles[role.index()].instance = Some(id);
    host.instances.insert(id, PlacedInstance { process: ABSENT, session, role, seat: None, abort_deadline: None });
    begin_absence(host, id, Absence { process, contact: now, delay_ms, ..Absence::default() }, now)
}

/// Asks a process that has attached for its attempts, also for those whose roles have found no other worker.
pub(super) fn welcome(host: &mut Host, process: &str, connection: ProcessId, now: EntryTime) {
    for id in absent(host, |absence| absence.process == process) {
        reclaim(host, id, connection, now);
    }
    for id in host.attached.waiting.clone() {
        let attempts = owner(host, id).and_then(|(session, role)| session.attempts(role, now));
        if attempts.is_some_and(|attempts| attempts.has_lapsed_in(process))
            && let Some(&PlacedInstance { session, role, .. }) = host.instances.get(&id)
        {
            host.lose(id, None, now);
            adopt(host, session, role, now);
        }
    }
    // A role whose service was down has no instance that waits.
    let with_grants =
        host.sessions.iter().flat_map(|(id, it)| it.session.roles_with_grants().into_iter().map(|role| (*id, role)));
    for (session, role) in with_grants.collect::<Vec<_>>() {
        let hosted = host.sessions.get_mut(&session).filter(|it| it.roles[role.index()].instance.is_none());
        let attempts = hosted.filter(|it| it.session.tolerates_absence()).and_then(|it| it.session.attempts(role, now));
        if attempts.is_some_and(|attempts| attempts.has_lapsed_in(process)) {
            adopt(host, session, role, now);
        }
    }
}

fn absent(host: &Host, applies: impl Fn(&Absence) -> bool) -> Vec<InstanceId> {
    host.attached.absences.instances.iter().filter(|(_, absence)| applies(absence)).map(|(id, _)| *id).collect()
}

fn reclaim(host: &mut Host, id: InstanceId, connection: ProcessId, now: EntryTime) -> Option<()> {
    let Absence { abort, .. } = host.attached.absences.instances.remove(&id)?;
    let attempts = if let Some((session, role)) = owner(host, id) {
        if let Some(mut attempts) = session.attempts(role, now) {
            attempts.reclaim();
        }
        session.holdings(role, 0).unwrap_or_default().attempts
    } else {
        host.attached.absences.departed.get(&id).map_or_default(|holdings| holdings.attempts.clone())
    };
    if attempts.is_empty() {
        host.lose(id, None, now);
        return Some(());
    }
    for attempts in attempts.chunks(GRANTS_PER_FRAME) {
        host.effects.push(write(connection, ToWorker::Reclaim { instance: id.0, attempts: attempts.to_vec() }));
    }
    let placed = host.instances.get_mut(&id)?;
    placed.process = connection;
    host.pools.place_in(id, connection);
    host.stalls.watch(connection);
    host.remnants.warned.remove(&id);
    host.dirty.insert(placed.session);
    if let Some(deadline) = placed.abort_deadline.take() {
        let timeout_ms = host.sessions.get(&placed.session).map_or(ABORT_TIMEOUT_MS, |it| it.spec.abort_timeout_ms);
        host.abort_deadlines.remove(&(deadline, id));
        host.abort_with(id, (timeout_ms, abort.unwrap_or(ToWorker::Abort { abandoned: false, stopping: false })), now);
    }
    Some(())
}

/// Lets the roles continue whose processes have been silent for too long.
pub(super) fn take_over(host: &mut Host, now: EntryTime) {
    for id in host.attached.absences.overdue(now) {
        let failure = host.attached.absences.instances.remove(&id).and_then(|absence| absence.failure);
        if let Some(mut attempts) = owner(host, id).and_then(|(session, role)| session.attempts(role, now)) {
            attempts.lapse();
        }
        host.lose(id, failure, now);
    }
}

/// Ends the wait for a connection whose process has ended.
pub(super) fn confirm(host: &mut Host, connection: ProcessId, has_died: bool, now: EntryTime) {
    for id in absent(host, |absence| absence.connection == Some(connection)) {
        let mut failure = host.attached.absences.instances.remove(&id).and_then(|absence| absence.failure);
        if let Some(Failure::Process { charged, .. }) = &mut failure {
            *charged &= has_died;
        }
        host.lose(id, failure, now);
    }
}

/// Remembers the attempts of a session that leaves this agent, because they keep its key and permits.
pub(super) fn depart(host: &mut Host, hosted: &HostedSession) {
    let instances = (0..).map(RoleId).zip(&hosted.roles);
    let holdings =
        instances.filter_map(|(role, placement)| Some((placement.instance?, hosted.session.holdings(role, 0)?)));
    host.attached.absences.departed.extend(holdings.filter(|(_, Holdings { attempts, .. })| !attempts.is_empty()));
}

/// Whether a connection's process must stay, because the next agent would ask it for an outcome.
pub(super) fn is_recording(host: &Host, connection: ProcessId) -> bool {
    let process = host.attached.identities.get(&connection).filter(|_| !Mutant::DrainedEarly.is_injected());
    process.is_some_and(|process| host.sessions.values().any(|hosted| hosted.session.is_recording(process)))
}

/// Sends one `recorded` frame to each connected process that has some.
pub(super) fn send_recorded(host: &mut Host) {
    for (process, grants) in std::mem::take(&mut host.attached.recorded) {
        let Some(connection) = host.attached.connection_of(&process) else { continue };
        let frames = grants.chunks(GRANTS_PER_FRAME).map(|grants| ToWorker::Recorded { grants: grants.to_vec() });
        host.effects.extend(frames.map(|header| write(connection, header)));
    }
}

fn write(connection: ProcessId, header: ToWorker) -> Effect {
    Effect::Write(connection, Frame { instance: InstanceId(0), header, body: Bytes::new() })
}
