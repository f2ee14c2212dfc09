//! Decides when the roles' checkpoints go to the log.
//!
//! Roles checkpoint independently. Replay can start from any combination of their checkpoints, provided that the messages in transit across
//! it are stored too. A checkpoint therefore waits briefly for those of its receivers, which keep that set small. The receivers are asked
//! to checkpoint, as by the markers of a Chandy-Lamport snapshot, and no role stops in the meantime.
//!
//! A message is in transit if it was sent before the sender's checkpoint and received after the receiver's. The sender's checkpoint
//! waits if such messages exceed 16 KiB.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Checkpoint, Record};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::ids::EntryTime;

use super::context::{CheckpointDemand, Context};
use super::track::Track;

/// Bytes of messages in transit that a checkpoint may store without waiting.
pub(super) const MAX_IMMEDIATE_BYTES: usize = 16 << 10;
/// The same limit once the checkpoint has waited for [`RECEIVER_WAIT_MS`].
const MAX_DELAYED_BYTES: usize = 2 * limits::VALUE_BYTES;
pub(super) const RECEIVER_WAIT_MS: u64 = 1_000;
/// The maximum total size of checkpoints that depend on each other. They share a log entry, which holds at most 8 MiB.
const MAX_JOINT_BYTES: usize = 7 << 20;

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) checkpoint: Checkpoint,
    /// When the wait began. A candidate inherits this time from the one that it replaces.
    since: EntryTime,
    /// When its receivers are next asked to checkpoint.
    ask_at: EntryTime,
    /// The number of times that the checkpoint was requested again because it was expected to be outdated.
    pub(super) replacements: u8,
}

impl Candidate {
    /// A checkpoint that takes the place of an `earlier` one, which is still waiting.
    pub(super) fn new(checkpoint: Checkpoint, earlier: Option<&Candidate>, now: EntryTime) -> Self {
        let (since, ask_at, replacements) = earlier.map_or((now, now, 0), |it| (it.since, it.ask_at, it.replacements));
        Candidate { checkpoint, since, ask_at, replacements }
    }

    /// Skips the wait for the receivers, because the role has stopped until this checkpoint is committed.
    pub(super) fn urgent(self) -> Self {
        Candidate { since: EntryTime(self.since.0.saturating_sub(RECEIVER_WAIT_MS)), ..self }
    }

    pub(super) fn is_stuck(&self, now: EntryTime) -> bool {
        now.0 >= self.since.0 + 3 * RECEIVER_WAIT_MS
    }

    /// The next time at which one of the candidate's waiting periods ends.
    pub(super) fn deadline(&self, now: EntryTime) -> Option<EntryTime> {
        [RECEIVER_WAIT_MS, 3 * RECEIVER_WAIT_MS].into_iter().map(|ms| EntryTime(self.since.0 + ms)).find(|at| *at > now)
    }
}

/// Commits the position of a stateless role, however many messages must be stored with it.
pub(super) fn commit_stateless(track: &mut Track, context: &mut Context) {
    commit_now(track, Checkpoint { progress: track.progress.clone(), state: Payload::default() }, context);
}

/// Commits a checkpoint without waiting for the role's receivers.
pub(super) fn commit_now(track: &mut Track, checkpoint: Checkpoint, context: &mut Context) {
    advance_base(track, &checkpoint, context);
    context.store_sent(track.role, &checkpoint.progress);
    context.reporter.push_now(Record::Checkpoint { role: track.role, checkpoint: Box::new(checkpoint) });
}

pub(super) fn advance_base(track: &mut Track, checkpoint: &Checkpoint, context: &mut Context) {
    let bytes = checkpoint.state.data.len();
    context.checkpoint_bytes = context.checkpoint_bytes + bytes - std::mem::replace(&mut track.saved_bytes, bytes);
    track.commit(checkpoint);
    if let Some(effects) = context.rollback.state.effects.get_mut(&track.role) {
        effects.forget_before(checkpoint.progress.position);
    }
    for (from, received) in checkpoint.progress.received.iter() {
        context.channels.drop_through((from, track.role), received);
    }
}

/// Commits the candidates that are cheap enough. The roles are in the order of their ids.
pub(super) fn commit(roles: &mut [(&mut Track, &mut Option<Candidate>)], context: &mut Context) {
    // A larger state goes to the blob store, or pauses the session for lack of one.
    let inline_bytes = if context.channels.has_blob_store { limits::INLINE_BYTES } else { limits::VALUE_BYTES };
    // Checkpoints that are still queued may share the entry too.
    let mut room = MAX_JOINT_BYTES.saturating_sub(context.reporter.queued_bytes());
    let mut fits = |candidate: &Candidate| {
        let bytes = Some(candidate.checkpoint.state.data.len()).filter(|bytes| *bytes <= inline_bytes);
        room.checked_sub(bytes.unwrap_or(0)).map(|left| room = left).is_some()
    };
    let mut chosen: Vec<bool> = roles.iter().map(|(_, candidate)| candidate.as_ref().is_some_and(&mut fits)).collect();
    let room = (limits::JOURNAL_BYTES / 2).saturating_sub(context.channels.stored_bytes());
    loop {
        let costly: Vec<usize> =
            (0..roles.len()).filter(|&at| chosen[at] && !is_cheap(roles, &chosen, (at, room), context)).collect();
        if costly.is_empty() {
            break;
        }
        for at in costly {
            chosen[at] = false;
        }
    }
    let mut committed: Vec<(RoleId, Checkpoint)> = Vec::new();
    for ((track, candidate), _) in roles.iter_mut().zip(chosen).filter(|(_, chosen)| *chosen) {
        let Some(Candidate { checkpoint, .. }) = candidate.take() else { continue };
        advance_base(track, &checkpoint, context);
        committed.push((track.role, checkpoint));
    }
    for (from, checkpoint) in &committed {
        context.store_sent(*from, &checkpoint.progress);
    }
    for (role, checkpoint) in committed {
        context.reporter.push_now(Record::Checkpoint { role, checkpoint: Box::new(checkpoint) });
    }
    ask_receivers(roles, context);
}

/// Requests checkpoints from the lagging receivers of each waiting candidate: the first time only from those without a candidate, later
/// from all of them.
fn ask_receivers(roles: &mut [(&mut Track, &mut Option<Candidate>)], context: &mut Context) {
    let (all, now) = (vec![true; roles.len()], context.now);
    for at in 0..roles.len() {
        let Some(candidate) = roles[at].1.as_ref().filter(|candidate| candidate.ask_at <= now) else { continue };
        let is_first = candidate.ask_at == candidate.since;
        let behind = in_transit(roles, &all, at, context).filter(|(_, bytes)| *bytes > 0).map(|(to, _)| to);
        let behind: Vec<RoleId> = behind.filter(|to| !is_first || roles[to.index()].1.is_none()).collect();
        context.needs.extend(behind.into_iter().map(|to| (to, CheckpointDemand::Awaited)));
        if let Some(candidate) = roles[at].1 {
            (candidate.ask_at, candidate.replacements) = (EntryTime(now.0 + 2 * RECEIVER_WAIT_MS), 0);
        }
    }
}

/// By receiver, the bytes that a role's candidate has to store if the chosen candidates are committed with it.
fn in_transit(
    roles: &[(&mut Track, &mut Option<Candidate>)],
    chosen: &[bool],
    at: usize,
    context: &Context,
) -> impl Iterator<Item = (RoleId, usize)> {
    let (sender, candidate) = &roles[at];
    candidate.iter().flat_map(|candidate| candidate.checkpoint.progress.sent.iter()).map(move |(to, sent)| {
        let (receiver, its_candidate) = &roles[to.index()];
        let next = its_candidate.as_ref().filter(|_| chosen[to.index()]).map(|it| &it.checkpoint.progress);
        let taken = next.unwrap_or(receiver.base()).received.get(sender.role);
        (to, context.channels.get(sender.role, to).map_or(0, |channel| channel.bytes_to_store(taken, sent)))
    })
}

fn is_cheap(
    roles: &[(&mut Track, &mut Option<Candidate>)],
    chosen: &[bool],
    (at, room): (usize, usize),
    context: &Context,
) -> bool {
    let bytes: usize = in_transit(roles, chosen, at, context).map(|(_, bytes)| bytes).sum();
    let has_waited =
        roles[at].1.as_ref().is_some_and(|candidate| context.now.0 >= candidate.since.0 + RECEIVER_WAIT_MS);
    bytes <= room.min(if has_waited { MAX_DELAYED_BYTES } else { MAX_IMMEDIATE_BYTES })
}
