//! Gives the free step slots of workers with `max_steps` to waiting steps, and moves waiting roles to workers that have
//! some.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::attached::Stage;
use super::capacity::{Lender, Move};
use super::host::Host;
use super::hosted::PlacedInstance;
use super::{Effect, ProcessId};

/// A role waits this long, and a millisecond per event that it would replay, before it moves. Each move in vain doubles that.
const MOVE_DELAY_MS: u64 = 100;
const MAX_DOUBLINGS: u32 = 8;
/// How long a role that is slow to arrive delays further moves to its destination.
const MOVE_TIMEOUT_MS: u64 = 2_000;
/// A worker takes several roles per place at once, because its places are idle while they replay.
const MOVES_PER_PLACE: usize = 8;
const MAX_MOVES: usize = 256;
/// A search in vain is repeated the later, the more steps wait.
const SEARCHED_STEPS_PER_MS: usize = 8;

/// The steps of attached workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepCounts {
    pub running: usize,
    /// Those that wait for a place.
    pub waiting: usize,
}

/// Counts the steps of each attached worker.
pub(super) fn count(host: &Host) -> BTreeMap<ProcessId, StepCounts> {
    let waiting = |process| StepCounts { running: 0, waiting: host.capacity.waiting(process) };
    let mut workers: BTreeMap<_, _> = host.attached.workers.keys().map(|id| (*id, waiting(*id))).collect();
    for placed in host.instances.values().filter(|placed| placed.abort_deadline.is_none()) {
        if let Some(counts) = workers.get_mut(&placed.process)
            && let Some(hosted) = host.sessions.get(&placed.session)
        {
            counts.running += hosted.session.running_steps(placed.role);
        }
    }
    workers
}

/// Notes what the instances of a session need, after it has advanced.
pub(super) fn observe(host: &mut Host, session: Generation, now: EntryTime) {
    let Host { sessions, instances, capacity, .. } = host;
    let Some(hosted) = sessions.get_mut(&session).filter(|_| !capacity.lenders.is_empty()) else { return };
    for id in hosted.roles.iter().filter_map(|placement| placement.instance) {
        let Some(&PlacedInstance { process, role, abort_deadline: None, .. }) = instances.get(&id) else { continue };
        let demand = hosted.session.demand(role);
        capacity.set_demand((process, id), session, demand, now);
        if demand.wanted > 0 || hosted.session.runs_a_step(role) || hosted.session.is_blocked(role) {
            capacity.moves.remove(&(session, role));
        }
    }
}

/// Uses, requests and returns places. Call it whenever no session is left to advance, until that stays so.
pub(super) fn distribute(host: &mut Host, now: EntryTime) {
    let Host { attached, capacity, .. } = host;
    capacity.lenders.retain(|id, _| attached.workers.contains_key(id) && !attached.is_disconnected(*id));
    capacity.moves.retain(|_, it| now < it.expires);
    capacity.searches.retain(|_, at| now < *at);
    if offer(host, now) {
        return;
    }
    let waiting: usize = host.capacity.lenders.values().map(Lender::waiting).sum();
    if waiting > 0 && !Mutant::WaitingRoleStays.is_injected() {
        for process in destinations(host) {
            attract(host, process, waiting, now);
        }
    }
    for (process, lender) in &mut host.capacity.lenders {
        let frames = [lender.give_back(), lender.ask(lender.waiting())];
        host.effects.extend(frames.into_iter().flatten().map(|header| write(*process, header)));
    }
}

fn write(process: ProcessId, header: ToWorker) -> Effect {
    Effect::Write(process, Frame { instance: InstanceId(0), header, body: Bytes::new() })
}

/// Offers each worker's spare places to the head of its queue. Returns whether a session has got any.
fn offer(host: &mut Host, now: EntryTime) -> bool {
    let lenders = host.capacity.lenders.values().filter(|lender| lender.spare() > 0);
    let heads: Vec<_> = lenders.filter_map(|lender| Some((lender.queue().next()?, lender.spare()))).collect();
    for ((id, claim), spare) in heads {
        if let Some(&PlacedInstance { session, role, .. }) = host.instances.get(&id)
            && let Some(hosted) = host.sessions.get_mut(&session)
        {
            let count = host.capacity.spend_turn(session, role, spare.min(claim.demand.wanted));
            hosted.session.offer_places(role, count, now);
            host.dirty.insert(session);
        }
    }
    !host.dirty.is_empty()
}

/// The workers that have or may have free places, and for which this agent has no work.
fn destinations(host: &Host) -> Vec<ProcessId> {
    let capacity = &host.capacity;
    let awaited: BTreeSet<_> = capacity.moves.values().map(|it| it.to).collect();
    let may_be_free = |lender: &Lender| lender.waiting() == 0 && (lender.spare() > 0 || !lender.is_asked());
    let serving = host.attached.workers.iter().filter(|(_, worker)| matches!(worker.stage, Stage::Serving));
    serving
        .map(|(process, _)| *process)
        .filter(|process| !awaited.contains(process) && !capacity.searches.contains_key(process))
        .filter(|process| capacity.lenders.get(process).is_none_or(may_be_free))
        .collect()
}

/// Moves waiting roles to a worker. One with `max_steps` first has to lend a place, which proves that no other agent keeps it full.
fn attract(host: &mut Host, to: ProcessId, waiting: usize, now: EntryTime) {
    let lender = host.capacity.lenders.get(&to);
    let batch = lender.map_or(MAX_MOVES, |it| it.max_steps.saturating_mul(MOVES_PER_PLACE).min(MAX_MOVES));
    let free = lender.map_or(MAX_MOVES, Lender::spare);
    let found: Vec<_> = movable(host, to, now).take(2 * batch).collect();
    if found.is_empty() {
        let delay_ms = MOVE_DELAY_MS + (waiting / SEARCHED_STEPS_PER_MS) as u64;
        host.capacity.searches.insert(to, EntryTime(now.0 + delay_ms));
    } else if let Some(lender) = host.capacity.lenders.get_mut(&to).filter(|_| free == 0) {
        host.effects.extend(lender.ask(found.len()).map(|header| write(to, header)));
    } else {
        for id in found.iter().take(free.max(found.len() / 2)) {
            begin_move(host, *id, to, now);
        }
    }
}

/// The waiting instances that could continue in this worker, from the longest queue first. A stalled worker could not confirm an `abort`.
fn movable(host: &Host, to: ProcessId, now: EntryTime) -> impl Iterator<Item = InstanceId> {
    let app = |process| host.attached.workers.get(&process).map(|worker| &worker.grant.service.app);
    let is_stalled = |process| host.stalls.is_enabled && !host.stalls.is_responsive(process);
    let is_source = |from| app(from) == app(to) && !is_stalled(from) && !is_stalled(to);
    let mut sources: Vec<_> = host.capacity.lenders.iter().filter(|(from, _)| is_source(**from)).collect();
    sources.sort_by_key(|(_, lender)| std::cmp::Reverse(lender.waiting()));
    sources.into_iter().flat_map(|(_, lender)| lender.queue()).filter_map(move |(id, claim)| {
        let &PlacedInstance { session, role, .. } = host.instances.get(&id)?;
        let events = host.sessions.get(&session)?.session.cost_of_move(role)?;
        let delay_ms = (MOVE_DELAY_MS + events as u64) << host.capacity.vain_moves(session, role).min(MAX_DOUBLINGS);
        (claim.since.0 + delay_ms <= now.0 && host.may_run(to, id)).then_some(id)
    })
}

fn begin_move(host: &mut Host, id: InstanceId, to: ProcessId, now: EntryTime) -> Option<()> {
    let &PlacedInstance { process, session, role, .. } = host.instances.get(&id)?;
    host.sessions.get_mut(&session)?.session.leave_full_worker(role, now);
    host.dirty.insert(session);
    host.capacity.forget_instance(process, id);
    *host.capacity.turn(session).vain_moves.entry(role).or_default() += 1;
    host.capacity.moves.insert((session, role), Move { to, expires: EntryTime(now.0 + MOVE_TIMEOUT_MS) });
    Some(())
}
