//! Advances the stable line: the recovery line that would result if every role failed now.
//!
//! In a session that can roll back, a checkpoint is tentative at first. It stays in the agent, where it is used if a worker fails. It goes
//! to the log once it depends on no message that a failure could roll back, together with the checkpoints that guarantee this. Roles whose
//! checkpoints are inconsistent with each other checkpoint in every round until they are consistent.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Checkpoint, Record};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::rollback::{Change, Cut, Points, Policy, Trace};
use rekindle_statemachine::ids::EntryTime;

use super::checkpoints::{self, MAX_IMMEDIATE_BYTES, RECEIVER_WAIT_MS};
use super::context::{CheckpointDemand, Context};
use super::role::{CHECKPOINT_BYTES_PER_MS, Lifecycle};
use super::slot::Slot;
use super::track::Track;
use super::{channels, receives, rollback};

/// The interval between commits, and the shorter one that applies while an output waits for a commit.
const COMMIT_INTERVAL_MS: u64 = 250;
const OUTPUT_INTERVAL_MS: u64 = 10;
/// Throttles the computation of the line: every this many events add a millisecond to the delay before the next one.
const EVENTS_PER_MS: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The roles and positions of the outputs that the state machine holds back.
    held: Vec<(RoleId, u64)>,
    /// Whether there has been a checkpoint or an output since the last attempt.
    has_news: bool,
    attempt_at: EntryTime,
    committed_at: EntryTime,
    /// Since when a checkpoint has been waiting for those of its receivers.
    waits_since: Option<EntryTime>,
    /// Whether the checkpoints of some roles are inconsistent with each other.
    pub(super) is_catching_up: bool,
}

impl Schedule {
    pub(super) fn new(held: Vec<(RoleId, u64)>) -> Self {
        Schedule { has_news: !held.is_empty(), held, ..Schedule::default() }
    }

    pub(super) fn note_checkpoint(&mut self) {
        self.has_news = true;
    }

    pub(super) fn note_output(&mut self, role: RoleId, position: u64) {
        self.held.push((role, position));
        self.has_news = true;
    }

    pub(super) fn cut(&mut self, cut: &Cut) {
        self.held.retain(|(role, position)| *role != cut.role || *position < cut.to);
    }

    /// When the next attempt is due.
    pub(super) fn deadline(&self) -> Option<EntryTime> {
        let interval_ms = if self.held.is_empty() { COMMIT_INTERVAL_MS } else { OUTPUT_INTERVAL_MS };
        let next = EntryTime(self.committed_at.0 + interval_ms).max(self.attempt_at);
        let overdue =
            self.waits_since.map(|since| EntryTime(since.0 + RECEIVER_WAIT_MS)).filter(|at| *at >= self.attempt_at);
        self.has_news.then_some(next).or(overdue)
    }
}

/// Whether other roles' checkpoints have to wait for those of this one.
fn is_anchor(track: &Track, has_room: bool) -> bool {
    // A role that can replay needs no checkpoints, so it must not keep the other roles' checkpoints from being committed.
    track.is_nondeterministic() || (track.policy == Policy::ReplayOrRollBack && has_room)
}

/// The stable line of the checkpoints that are committed.
pub(super) fn line(slots: &[Slot], context: &Context) -> Vec<u64> {
    let points = slots.iter().map(|slot| points(&slot.track, slot.track.is_nondeterministic(), &[]));
    rollback::trace(slots, &context.network, &context.channels).line(&points.collect::<Vec<_>>())
}

fn points(track: &Track, is_anchor: bool, tentative: &[Checkpoint]) -> Points {
    Points {
        bound: is_anchor.then(|| track.end()),
        checkpoints: is_anchor.then(|| track.recovery_points(tentative.iter())),
    }
}

/// Commits the latest checkpoints that are stable together, if that is due or `is_urgent`, and releases the outputs before the line.
pub(super) fn commit(slots: &mut [Slot], context: &mut Context, is_urgent: bool) {
    let (now, schedule) = (context.now, &context.rollback.schedule);
    let is_due = schedule.deadline().is_some_and(|at| at <= now || is_urgent);
    if !is_due || (context.reporter.is_behind() && !is_urgent) {
        return;
    }
    let events: usize = slots.iter().map(|slot| slot.track.len()).sum();
    let has_waited = is_urgent || schedule.waits_since.is_some_and(|since| now.0 >= since.0 + RECEIVER_WAIT_MS);
    let has_room = slots.iter().all(|slot| slot.track.len() < limits::JOURNAL_EVENTS / 8)
        && context.channels.retained_bytes() < limits::RETAINED_BYTES / 4;
    let (chosen, behind) = choose(slots, context, has_room, has_waited);
    let is_left_out = |(slot, chosen): (&Slot, &Option<Checkpoint>)| {
        is_anchor(&slot.track, has_room) && chosen.is_none() && !slot.track.tentative().is_empty()
    };
    let schedule = &mut context.rollback.schedule;
    schedule.is_catching_up = slots.iter().zip(&chosen).any(is_left_out);
    schedule.waits_since = if behind.is_empty() { None } else { schedule.waits_since.or(Some(now)) };
    (schedule.has_news, schedule.attempt_at) = (false, EntryTime(now.0 + 1 + (events / EVENTS_PER_MS) as u64));
    context.needs.extend(behind.into_iter().map(|role| (role, CheckpointDemand::Awaited)));
    store(slots, context, chosen);
    release_outputs(slots, context);
}

/// For each role the checkpoint to commit, if any. Also returns the receivers for which a sender's checkpoint waits.
fn choose(
    slots: &[Slot],
    context: &Context,
    has_room: bool,
    has_waited: bool,
) -> (Vec<Option<Checkpoint>>, Vec<RoleId>) {
    let mut allowed: Vec<&[Checkpoint]> = slots.iter().map(|slot| slot.track.tentative()).collect();
    let (mut trace, mut behind): (Option<Trace<'_>>, _) = (None, Vec::new());
    while allowed.iter().any(|own| !own.is_empty()) {
        let trace = trace.get_or_insert_with(|| rollback::trace(slots, &context.network, &context.channels));
        let points = slots.iter().zip(&allowed).map(|(it, own)| points(&it.track, is_anchor(&it.track, has_room), own));
        let line = trace.line(&points.collect::<Vec<_>>());
        let latest = |(own, end): (&&'_ [Checkpoint], &u64)| own.iter().rposition(|it| it.progress.position <= *end);
        let chosen: Vec<_> = allowed.iter().zip(&line).map(|it| latest(it).map(|at| &it.0[at])).collect();
        let known = behind.len();
        let mut room = (limits::JOURNAL_BYTES / 2).saturating_sub(context.channels.stored_bytes());
        for (at, checkpoint) in chosen.iter().enumerate().filter_map(|(at, it)| Some((at, (*it)?))) {
            let from = slots[at].track.role;
            for (to, sent) in checkpoint.progress.sent.iter() {
                let (peer, saved) = (&slots[to.index()], chosen[to.index()]);
                let received = saved.map_or(peer.track.base(), |it| &it.progress).received.get(from);
                let bytes = context.channels.get(from, to).map_or(0, |channel| channel.bytes_to_store(received, sent));
                let can_save = peer.role.is_some() && (peer.track.has_checkpoint() || bytes > limits::INLINE_BYTES);
                let is_worth_waiting = bytes > MAX_IMMEDIATE_BYTES && saved.is_none() && can_save && !has_waited;
                if is_worth_waiting || bytes > room || bytes >= channels::PROHIBITIVE_COST {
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

fn store(slots: &mut [Slot], context: &mut Context, chosen: Vec<Option<Checkpoint>>) {
    let chosen: Vec<_> = slots.iter().zip(chosen).filter_map(|(slot, it)| Some((slot.track.role, it?))).collect();
    if chosen.is_empty() {
        return;
    }
    let queued_bytes = context.reporter.queued_bytes();
    for (role, checkpoint) in &chosen {
        checkpoints::advance_base(&mut slots[role.index()].track, checkpoint, context);
    }
    for (role, checkpoint) in &chosen {
        context.store_sent(*role, &checkpoint.progress);
    }
    for (role, checkpoint) in chosen {
        context.change(Change::Stage);
        context.reporter.push(Record::Checkpoint { role, checkpoint: Box::new(checkpoint) });
    }
    context.change(Change::Commit);
    context.reporter.flush();
    let delay_ms = (context.reporter.queued_bytes() - queued_bytes) / CHECKPOINT_BYTES_PER_MS;
    let schedule = &mut context.rollback.schedule;
    schedule.committed_at = EntryTime(context.now.0 + delay_ms as u64);
    // A later checkpoint may fit now that the messages before it are stored.
    schedule.has_news = slots.iter().any(|slot| !slot.track.tentative().is_empty());
}

fn release_outputs(slots: &[Slot], context: &mut Context) {
    if context.rollback.schedule.held.is_empty() {
        return;
    }
    let line = line(slots, context);
    let released = context.rollback.schedule.held.extract_if(.., |(role, position)| *position < line[role.index()]);
    let mut roles: Vec<(RoleId, u64)> = released.map(|(role, _)| (role, line[role.index()])).collect();
    roles.sort_unstable();
    roles.dedup();
    if !roles.is_empty() {
        context.change(Change::Stable(roles));
        context.reporter.flush();
    }
}

/// Whether the role could leave its process now without causing a rollback.
pub(super) fn is_at_checkpoint(slot: &Slot, context: &Context) -> bool {
    let (track, Some(role)) = (&slot.track, &slot.role) else { return true };
    let has_saved_all =
        || track.resume_position() == track.end() && !rollback::has_unsaved_calls(track.role, track.end(), context);
    let is_waiting = role.instance.is_idle() && (track.has_checkpoint() || role.instance.only_receives());
    !track.is_nondeterministic()
        || track.base().down
        || (has_saved_all() && (role.lifecycle != Lifecycle::Running || role.instance.held || is_waiting))
}

/// Whether the session could leave its agent now without causing a rollback.
pub(super) fn is_settled(slots: &[Slot], context: &Context) -> bool {
    let is_committed = |slot: &Slot| !slot.track.is_nondeterministic() || slot.track.tentative().is_empty();
    slots.iter().all(|slot| is_at_checkpoint(slot, context) && is_committed(slot))
}

/// Releases each held role whose messages another role needs in order to reach a checkpoint. Returns whether there were any.
pub(super) fn release_awaited(slots: &mut [Slot], context: &Context) -> bool {
    if !context.rollback.is_leaving {
        return false;
    }
    let network = &*context.network;
    let mut seen: Vec<bool> = slots.iter().map(|slot| !is_at_checkpoint(slot, context)).collect();
    let mut open: Vec<usize> = (0..slots.len()).filter(|at| seen[*at]).collect();
    let mut any = false;
    while let Some(at) = open.pop() {
        let Slot { track, role, .. } = &mut slots[at];
        let awaited = match role {
            Some(role) if role.instance.held => {
                (role.instance.held, any) = (false, true);
                continue;
            }
            Some(role) if role.lifecycle == Lifecycle::Running => receives::awaited(track, &role.instance, network),
            _ => track.progress.cursor.transitions(track.machine(network)).map(|it| it.edge.action.peer).collect(),
        };
        let missing = awaited.into_iter().filter(|peer| context.receivable(track, network, *peer).is_none());
        open.extend(missing.map(RoleId::index).filter(|peer| !std::mem::replace(&mut seen[*peer], true)));
    }
    any
}
