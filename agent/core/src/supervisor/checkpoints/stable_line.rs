//! Advances the stable line: the recovery line that would result if every role failed now. No crash can undo anything before it.
//!
//! In a session that can roll back, a checkpoint is tentative at first. It stays in the agent, where it is used if a worker fails. It goes
//! to the log once it depends on no message that a failure could roll back, together with the checkpoints that guarantee this. Roles whose
//! checkpoints are inconsistent with each other checkpoint in every round until they are consistent.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::Decision;
use rekindle_model::journal::Checkpoint;
use rekindle_model::limits;
use rekindle_model::recovery::trace::{Points, Trace};
use rekindle_model::report::Record;
use rekindle_model::revision::Policy;
use rekindle_model::rollback::Change;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use super::checkpointer::RECEIVER_WAIT_MS;
use super::commits;
use crate::channels::{Channels, PROHIBITIVE_COST, receives};
use crate::interactions::{CallLog, Choices};
use crate::journal::{Env, Track};
use crate::supervisor::role::CHECKPOINT_BYTES_PER_MS;
use crate::supervisor::{Candidate, CheckpointDemand, Lifecycle, MAX_IMMEDIATE_BYTES, Role, Slot, Stores, rollback};

/// An external role checkpoints after this many events.
const EXTERNAL_CHECKPOINT_EVENTS: usize = 128;
/// Throttles the computation of the line: every this many events add a millisecond to the delay before the next one.
const EVENTS_PER_MS: usize = 200;

/// For each role, whether other roles' checkpoints have to wait for its own.
///
/// A role that rolls back only if its replay differs needs no checkpoints, so it holds the others back only while their journals are
/// short. Once their checkpoints are indispensable, its return becomes one too. If that cannot be saved, the role yields to them.
fn anchors(slots: &mut [Slot], env: &Env, channels: &Channels) -> Vec<bool> {
    let has_room = slots.iter().all(|slot| slot.track.len() < limits::JOURNAL_EVENTS / 8)
        && slots.iter().map(|slot| slot.track.bytes()).sum::<usize>() < limits::JOURNAL_BYTES / 8
        && channels.retained_bytes() < limits::RETAINED_BYTES / 4;
    let needs_checkpoints = !env.borders.is_empty() || slots.iter().any(|slot| slot.track.is_nondeterministic());
    for Slot { track, .. } in slots.iter_mut().filter(|_| needs_checkpoints || !has_room) {
        if let Some(returned) = track.spare_return.take() {
            track.keep_tentative(*returned);
        }
    }
    let is_anchor = |Slot { track, role, .. }: &Slot| {
        let saves_return = track.is_retired() || track.tentative().last().is_some_and(|it| it.progress.down);
        let yields = !has_room || (needs_checkpoints && !saves_return && role.as_ref().is_some_and(Role::has_returned));
        track.is_nondeterministic() || (track.policy == Policy::ReplayOrRollBack && !yields)
    };
    slots.iter().map(is_anchor).collect()
}

/// Whether a checkpoint is a return that leaves the role's journal in place. Senders then have to keep their messages to the role.
fn keeps_journal(track: &Track, checkpoint: &Checkpoint, channels: &Channels) -> bool {
    checkpoint.progress.down && (channels.retained_bytes() < limits::INLINE_BYTES || track.has_compensations())
}

/// Commits the checkpoints that an effect waits for, so that no failure loses the choices that led to it. Returns whether one waited.
pub(crate) fn store_choices(slots: &mut [Slot], env: &Env, stores: &mut Stores) -> bool {
    if stores.calls.choices != Choices::Awaited {
        return false;
    }
    stores.calls.choices = Choices::Stored;
    commit(slots, env, stores, true);
    if stores.checkpointer.schedule.waits_since.is_some()
        && !std::mem::replace(&mut stores.checkpointer.has_warned, true)
    {
        for slot in slots.iter().filter(|it| it.track.is_nondeterministic() && !it.track.tentative().is_empty()) {
            let text = "its checkpoint is not stored before the next effect, because the messages in transit are too large to store; if the agent is lost, the role resumes at an earlier one";
            stores.reporter.log(slot.track.role, "warning", text.to_owned(), env);
        }
    }
    true
}

/// The stable line of the checkpoints that are committed.
pub(crate) fn line(slots: &[Slot], env: &Env, channels: &Channels) -> Vec<u64> {
    let checkpoints = |role: RoleId| {
        let track = &slots[role.index()].track;
        track.is_nondeterministic().then(|| track.recovery_points(std::iter::empty()))
    };
    rollback::trace(slots, &env.network, channels).stable_line(checkpoints)
}

fn points(track: &Track, is_anchor: bool, tentative: &[Checkpoint]) -> Points {
    Points {
        bound: is_anchor.then(|| track.end()),
        checkpoints: is_anchor.then(|| track.recovery_points(tentative.iter())),
    }
}

/// Commits the latest checkpoints that are stable together, if that is due or `is_urgent`, and releases the outputs before the line.
pub(crate) fn commit(slots: &mut [Slot], env: &Env, stores: &mut Stores, is_urgent: bool) {
    let (now, schedule) = (env.now, &stores.checkpointer.schedule);
    let is_due = schedule.deadline().is_some_and(|at| at <= now || is_urgent);
    if !is_due || (stores.reporter.is_behind() && !is_urgent) {
        return;
    }
    let events: usize = slots.iter().map(|slot| slot.track.len()).sum();
    let has_waited = is_urgent || schedule.waits_since.is_some_and(|since| now.0 >= since.0 + RECEIVER_WAIT_MS);
    let anchors = anchors(slots, env, &stores.channels);
    let (chosen, behind) = choose(slots, env, &stores.channels, &anchors, has_waited);
    let is_left_out = |(slot, chosen): (&Slot, &Option<Checkpoint>)| {
        anchors[slot.track.role.index()] && chosen.is_none() && !slot.track.tentative().is_empty()
    };
    let schedule = &mut stores.checkpointer.schedule;
    schedule.is_catching_up = slots.iter().zip(&chosen).any(is_left_out);
    schedule.waits_since = if behind.is_empty() { None } else { schedule.waits_since.or(Some(now)) };
    (schedule.has_news, schedule.attempt_at) = (false, EntryTime(now.0 + 1 + (events / EVENTS_PER_MS) as u64));
    stores.checkpointer.needs.extend(behind.into_iter().map(|role| (role, CheckpointDemand::Awaited)));
    store(slots, env, stores, chosen);
    release_outputs(slots, env, stores);
}

/// For each role the checkpoint to commit, if any. Also returns the receivers for which a sender's checkpoint waits.
fn choose(
    slots: &[Slot],
    env: &Env,
    channels: &Channels,
    anchors: &[bool],
    has_waited: bool,
) -> (Vec<Option<Checkpoint>>, Vec<RoleId>) {
    let mut allowed: Vec<&[Checkpoint]> = slots.iter().map(|slot| slot.track.tentative()).collect();
    let (mut trace, mut behind): (Option<Trace<'_>>, _) = (None, Vec::new());
    while allowed.iter().any(|own| !own.is_empty()) {
        let trace = trace.get_or_insert_with(|| rollback::trace(slots, &env.network, channels));
        let points = slots.iter().zip(&allowed).map(|(it, own)| points(&it.track, anchors[it.track.role.index()], own));
        let line = trace.line(&points.collect::<Vec<_>>());
        let latest = |(own, end): (&&'_ [Checkpoint], &u64)| own.iter().rposition(|it| it.progress.position <= *end);
        let chosen: Vec<_> = allowed.iter().zip(&line).map(|it| latest(it).map(|at| &it.0[at])).collect();
        let known = behind.len();
        let mut room = (limits::JOURNAL_BYTES / 2).saturating_sub(channels.stored_bytes());
        for (at, checkpoint) in chosen.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
            let from = slots[at].track.role;
            for (to, sent) in checkpoint.progress.sent.iter() {
                let (peer, saved) = (&slots[to.index()], chosen[to.index()]);
                let received = saved
                    .filter(|it| !keeps_journal(&peer.track, it, channels))
                    .map_or(peer.track.base(), |it| &it.progress)
                    .received
                    .get(from);
                let bytes = channels.get(from, to).map_or(0, |channel| channel.bytes_to_store(received, sent));
                let can_save = peer.role.is_some()
                    && !peer.track.is_retired()
                    && (peer.track.has_checkpoint() || bytes > limits::INLINE_BYTES);
                let is_worth_waiting = bytes > MAX_IMMEDIATE_BYTES && saved.is_none() && can_save && !has_waited;
                if is_worth_waiting || bytes > room || bytes >= PROHIBITIVE_COST {
                    behind.push(to);
                    allowed[at] = &[];
                } else {
                    room -= bytes;
                }
            }
        }
        if behind.len() == known {
            return (chosen.into_iter().map(Option::<&Checkpoint>::cloned).collect(), behind);
        }
    }
    (vec![None; slots.len()], behind)
}

fn store(slots: &mut [Slot], env: &Env, stores: &mut Stores, chosen: Vec<Option<Checkpoint>>) {
    let chosen: Vec<_> = slots.iter().zip(chosen).filter_map(|(slot, it)| Some((slot.track.role, it?))).collect();
    if chosen.is_empty() {
        return;
    }
    let queued_bytes = stores.reporter.queued_bytes();
    let (returns, chosen): (Vec<_>, Vec<_>) =
        chosen.into_iter().partition(|(role, it)| keeps_journal(&slots[role.index()].track, it, &stores.channels));
    for (role, checkpoint) in &chosen {
        commits::advance_base(&mut slots[role.index()].track, checkpoint, stores);
    }
    for (role, checkpoint) in chosen.iter().chain(&returns) {
        stores.channels.store_sent(*role, &checkpoint.progress, &mut stores.reporter);
    }
    // If the commit is lost, these returns are merely not stable, and a cut can undo them.
    for (role, checkpoint) in returns {
        let checkpoint = Box::new(checkpoint);
        slots[role.index()].track.set_returned(Some(checkpoint.clone()));
        stores.calls.decide(Decision::Return { role, checkpoint }, env, &mut stores.reporter);
    }
    for (role, checkpoint) in chosen {
        stores.calls.change(Change::Stage, &mut stores.reporter);
        stores.reporter.push(Record::Checkpoint { role, checkpoint: Box::new(checkpoint) });
    }
    stores.calls.change(Change::Commit, &mut stores.reporter);
    stores.reporter.flush();
    let delay_ms = (stores.reporter.queued_bytes() - queued_bytes) / CHECKPOINT_BYTES_PER_MS;
    let schedule = &mut stores.checkpointer.schedule;
    schedule.committed_at = EntryTime(env.now.0 + delay_ms as u64);
    // A later checkpoint may fit now that the messages before it are stored.
    schedule.has_news = slots.iter().any(|slot| !slot.track.tentative().is_empty());
}

fn release_outputs(slots: &[Slot], env: &Env, stores: &mut Stores) {
    if stores.checkpointer.schedule.held.is_empty() {
        return;
    }
    let line = line(slots, env, &stores.channels);
    let released = stores.checkpointer.schedule.held.extract_if(.., |(role, position)| *position < line[role.index()]);
    let mut roles: Vec<(RoleId, u64)> = released.map(|(role, _)| (role, line[role.index()])).collect();
    roles.sort_unstable();
    roles.dedup();
    if !roles.is_empty() {
        stores.calls.change(Change::Stable(roles), &mut stores.reporter);
        stores.reporter.flush();
    }
}

/// Whether the role could leave its process now without causing a rollback.
pub(crate) fn is_at_checkpoint(slot: &Slot, calls: &CallLog) -> bool {
    let (track, Some(role)) = (&slot.track, &slot.role) else { return true };
    let has_saved_all = || track.resume_position() == track.end() && !calls.has_unsaved_calls(track.role, track.end());
    let is_waiting = role.instance.is_idle() && (track.has_checkpoint() || role.instance.only_receives());
    !track.is_nondeterministic()
        || track.is_retired()
        || (has_saved_all() && (role.lifecycle != Lifecycle::Running || role.instance.held || is_waiting))
}

/// Whether the session could leave its agent now without causing a rollback.
pub(crate) fn is_settled(slots: &[Slot], calls: &CallLog) -> bool {
    let is_committed = |slot: &Slot| !slot.track.is_nondeterministic() || slot.track.tentative().is_empty();
    slots.iter().all(|slot| is_at_checkpoint(slot, calls) && is_committed(slot))
}

/// Releases each held role whose messages another role needs in order to reach a checkpoint. Returns whether there were any.
pub(crate) fn release_awaited(slots: &mut [Slot], env: &Env, stores: &Stores) -> bool {
    if !stores.checkpointer.is_leaving {
        return false;
    }
    let network = &*env.network;
    let mut seen: Vec<bool> = slots.iter().map(|slot| !is_at_checkpoint(slot, &stores.calls)).collect();
    let mut open: Vec<usize> = (0..slots.len()).filter(|at| seen[*at]).collect();
    let mut any = false;
    while let Some(at) = open.pop() {
        let Slot { track, role, .. } = &mut slots[at];
        let awaited = match role {
            Some(role) if role.instance.held => {
                (role.instance.held, any) = (false, true);
                continue;
            }
            Some(role) if role.lifecycle == Lifecycle::Running => {
                receives::awaited(track, &role.instance.receives, network)
            }
            _ => track.progress.cursor.transitions(track.machine(network)).map(|it| it.edge.action.peer).collect(),
        };
        let missing = awaited.into_iter().filter(|peer| stores.channels.receivable(track, network, *peer).is_none());
        open.extend(missing.map(RoleId::index).filter(|peer| !std::mem::replace(&mut seen[*peer], true)));
    }
    any
}

/// Commits the checkpoints that are due. Without a stable line, they need not wait for one.
pub(crate) fn commit_checkpoints(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    for Slot { track, candidate, .. } in slots.iter_mut().filter(|slot| slot.role.is_none()) {
        if track.len() >= EXTERNAL_CHECKPOINT_EVENTS && track.recorded().is_none() && track.tentative().is_empty() {
            let checkpoint = || track.checkpoint(Payload::default());
            candidate.get_or_insert_with(|| Candidate::new(checkpoint(), None, env.now));
        }
    }
    if stores.checkpointer.has_stable_line {
        for Slot { track, candidate, .. } in &mut *slots {
            candidate.take().into_iter().for_each(|it| stores.checkpointer.keep_tentative(track, it.checkpoint));
        }
        let is_urgent = !env.borders.is_empty() || stores.checkpointer.request.is_some();
        return commit(slots, env, stores, is_urgent);
    }
    // Checkpoints that come faster than they are stored replace each other here, and do not fill the queue.
    if slots.iter().any(|slot| slot.candidate.is_some()) && !stores.reporter.is_behind() {
        commits::commit(slots, env, stores);
    }
}
