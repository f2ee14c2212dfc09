//! Takes over the roles that kept running on other agents when their session's own (*home*) agent was lost.
//!
//! Invariant: the session does not advance until every agent of its layout has handed its instances over, or has confirmed their end.

use std::collections::BTreeMap;

use rekindle_model::ids::{EntryTime, Generation};
use rekindle_wire::frames::{Frame, InstanceId};

use super::handover::{Heir, Line, Survivor, WorkerInfo};
use super::host::{Host, NO_PROCESS};
use super::hosted::PlacedInstance;
use super::pools::Group;
use super::{Effect, ProcessId};

pub(super) fn inherit_worker(
    host: &mut Host,
    (session, site): (Generation, u64),
    info: Option<WorkerInfo>,
    heirs: Vec<Heir>,
    now: EntryTime,
) -> Option<()> {
    // New instance ids, including those of probes, must not collide with ids that the worker has already seen.
    host.last_instance = host.last_instance.max(info.map_or(0, |info| info.last_instance));
    let ids: Vec<_> = (host.last_instance + 1..).map(InstanceId).take(heirs.len()).collect();
    host.last_instance += ids.len() as u64;
    let mut process = NO_PROCESS;
    if let Some(WorkerInfo { id: worker, pool, is_ready, .. }) = info {
        let (revision, isolation) = (host.sessions.get(&session)?.revision, Some(host.pools.new_isolation()));
        let group = Group { revision, role: pool, replica: 0, isolation, site: Some((session, site)) };
        process = host.pools.inherit(group, ids.iter().copied().collect(), is_ready);
        let aliases: BTreeMap<_, _> = heirs.iter().map(|heir| heir.id).zip(ids.iter().copied()).collect();
        host.effects.push(Effect::Attach { process, remote: Box::new(host.remote_of(process)?), worker, aliases });
    }
    for (id, heir) in ids.into_iter().zip(heirs) {
        inherit_instance(host, session, (id, process), heir, now);
    }
    Some(())
}

fn inherit_instance(
    host: &mut Host,
    session: Generation,
    (id, process): (InstanceId, ProcessId),
    Heir { ledger, mut segments, .. }: Heir,
    now: EntryTime,
) -> Option<()> {
    let (hosted, role) = (host.sessions.get_mut(&session)?, ledger.role);
    // Compensation notices apply even if the instance does not continue. A duplicate is harmless: it only changes an idempotency key
    // that no attempt has used yet.
    for (line, body) in segments.iter().flat_map(|segment| &segment.lines) {
        let Line::Output(header) = line else { continue };
        let mut header = header.clone();
        let header = header.split_off_undone().unwrap_or(header);
        if header.is_undo_notice() {
            hosted.session.accept(role, header, body.clone(), now);
        }
    }
    let fits = |stamp| ledger.may_continue && hosted.session.continues_from(role, stamp);
    let start = segments.iter().position(|segment| segment.stamp.is_some_and(fits));
    let continued = start.and_then(|at| {
        let number = segments[at].number;
        Some((number, Survivor::new(ledger, segments.drain(at..).flat_map(|segment| segment.lines))?))
    });
    if continued.is_none() && process == NO_PROCESS {
        return None;
    }
    host.instances.insert(id, PlacedInstance { process, session, role, seat: None, abort_deadline: None });
    hosted.roles[role.index()].instance = Some(id);
    if let Some((number, survivor)) = continued {
        hosted.session.inherit(role, number, now);
        hosted.spread.survivors.insert(id, survivor);
    } else {
        hosted.session.await_abort(role, now);
        let timeout_ms = hosted.spec.abort_timeout_ms;
        host.abort(id, timeout_ms, now);
    }
    Some(())
}

/// Exchanges frames between a session and its inherited instances. Returns whether the session has to be advanced again.
pub(super) fn serve_survivors(host: &mut Host, session: Generation, now: EntryTime) -> bool {
    let Some(hosted) = host.sessions.get_mut(&session) else { return false };
    let (mut has_news, mut gone) = (false, Vec::new());
    for (&instance, survivor) in &mut hosted.spread.survivors {
        let Some(placed) = host.instances.get(&instance).filter(|it| it.abort_deadline.is_none()) else { continue };
        let (role, process) = (placed.role, placed.process);
        if survivor.expected().is_some() && !hosted.session.is_running(role) {
            survivor.drop_transcript();
        }
        if survivor.is_dropped() {
            has_news |= hosted.session.disinherit(role, now);
            gone.extend(survivor.has_returned().then_some(instance));
        }
        survivor.settle();
        has_news |= hosted.session.expect(role, survivor.expected()) || !survivor.to_session.is_empty();
        for (header, body) in survivor.to_session.drain(..) {
            hosted.session.accept(role, header, body, now);
        }
        for (header, body) in survivor.to_worker.drain(..).filter(|_| process != NO_PROCESS) {
            host.stalls.watch(process);
            host.effects.push(Effect::Write(process, Frame { instance, header, body }));
        }
    }
    for instance in gone {
        host.lose(instance, None, now);
    }
    has_news
}
