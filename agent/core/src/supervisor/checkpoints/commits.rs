//! Decides when the checkpoints that roles have saved are sent to the leader, to be stored in the Raft log.
//!
//! Roles checkpoint independently. Replay can start from any combination of their checkpoints, provided that the messages in transit across
//! it are stored too. A checkpoint therefore waits briefly for those of its receivers, which keep that set small. The receivers are asked
//! to checkpoint, as by the markers of a Chandy-Lamport snapshot, and no role stops in the meantime.
//!
//! A message is in transit if it was sent before the sender's checkpoint and received after the receiver's. The sender's checkpoint
//! waits if such messages exceed 16 KiB.

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Checkpoint;
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use super::checkpointer::RECEIVER_WAIT_MS;
use crate::channels::Channels;
use crate::journal::{Env, Track};
use crate::supervisor::{Candidate, CheckpointDemand, Checkpointer, Slot, Stores};

/// Bytes of messages in transit that a checkpoint may store without waiting.
pub(crate) const MAX_IMMEDIATE_BYTES: usize = 16 << 10;
/// The same limit once the checkpoint has waited for [`RECEIVER_WAIT_MS`].
const MAX_DELAYED_BYTES: usize = 2 * limits::VALUE_BYTES;
/// The maximum total size of checkpoints that depend on each other. They share a log entry, which holds at most 8 MiB.
const MAX_JOINT_BYTES: usize = 7 << 20;

/// Commits the position of a stateless role, however many messages must be stored with it.
pub(crate) fn commit_stateless(track: &mut Track, stores: &mut Stores) {
    commit_now(track, track.checkpoint(Payload::default()), stores);
}

/// Commits a checkpoint without waiting for the role's receivers.
pub(crate) fn commit_now(track: &mut Track, checkpoint: Checkpoint, stores: &mut Stores) {
    advance_base(track, &checkpoint, stores);
    stores.channels.store_sent(track.role, &checkpoint.progress, &mut stores.reporter);
    stores.reporter.push_now(Record::Checkpoint { role: track.role, checkpoint: Box::new(checkpoint) });
}

pub(crate) fn advance_base(track: &mut Track, checkpoint: &Checkpoint, stores: &mut Stores) {
    let bytes = checkpoint.state.data.len();
    stores.checkpointer.saved_bytes =
        stores.checkpointer.saved_bytes + bytes - std::mem::replace(&mut track.saved_bytes, bytes);
    track.commit(checkpoint);
    if !stores.calls.state.pass_checkpoint(track.role, checkpoint).is_empty() {
        stores.calls.rewrite();
    }
    for (from, received) in checkpoint.progress.received.iter() {
        stores.channels.drop_through((from, track.role), received);
    }
}

/// Commits the candidates that are cheap enough.
pub(crate) fn commit(slots: &mut [Slot], env: &Env, stores: &mut Stores) {
    // A larger state goes to the blob store, or pauses the session for lack of one.
    let inline_bytes = if stores.channels.has_blob_store { limits::INLINE_BYTES } else { limits::VALUE_BYTES };
    // Checkpoints that are still queued may share the entry too.
    let mut room = MAX_JOINT_BYTES.saturating_sub(stores.reporter.queued_bytes());
    let mut fits = |candidate: &Candidate| {
        let bytes = Some(candidate.checkpoint.state.data.len()).filter(|bytes| *bytes <= inline_bytes);
        room.checked_sub(bytes.unwrap_or(0)).map(|left| room = left).is_some()
    };
    let mut chosen: Vec<bool> = slots.iter().map(|slot| slot.candidate.as_ref().is_some_and(&mut fits)).collect();
    let room = (limits::JOURNAL_BYTES / 2).saturating_sub(stores.channels.stored_bytes());
    loop {
        let is_costly = |at: &usize| chosen[*at] && !is_cheap(slots, &chosen, (*at, room), env, &stores.channels);
        let costly: Vec<usize> = (0..slots.len()).filter(is_costly).collect();
        if costly.is_empty() {
            break;
        }
        for at in costly {
            chosen[at] = false;
        }
    }
    let mut committed: Vec<(RoleId, Checkpoint)> = Vec::new();
    for (Slot { track, candidate, .. }, _) in slots.iter_mut().zip(chosen).filter(|(_, chosen)| *chosen) {
        let Some(Candidate { checkpoint, .. }) = candidate.take() else { continue };
        advance_base(track, &checkpoint, stores);
        committed.push((track.role, checkpoint));
    }
    for (from, checkpoint) in &committed {
        stores.channels.store_sent(*from, &checkpoint.progress, &mut stores.reporter);
    }
    for (role, checkpoint) in committed {
        stores.reporter.push_now(Record::Checkpoint { role, checkpoint: Box::new(checkpoint) });
    }
    ask_receivers(slots, env, &stores.channels, &mut stores.checkpointer);
}

/// Requests checkpoints from the lagging receivers of each waiting candidate: the first time only from those without a candidate, later
/// from all of them.
fn ask_receivers(slots: &mut [Slot], env: &Env, channels: &Channels, checkpointer: &mut Checkpointer) {
    let (all, now) = (vec![true; slots.len()], env.now);
    for at in 0..slots.len() {
        let Some(candidate) = slots[at].candidate.as_ref().filter(|candidate| candidate.ask_at <= now) else {
            continue;
        };
        let is_first = candidate.ask_at == candidate.since;
        let behind = in_transit(slots, &all, at, channels).filter(|(_, bytes)| *bytes > 0).map(|(to, _)| to);
        let behind: Vec<RoleId> = behind.filter(|to| !is_first || slots[to.index()].candidate.is_none()).collect();
        checkpointer.needs.extend(behind.into_iter().map(|to| (to, CheckpointDemand::Awaited)));
        if let Some(candidate) = &mut slots[at].candidate {
            (candidate.ask_at, candidate.replacements) = (EntryTime(now.0 + 2 * RECEIVER_WAIT_MS), 0);
        }
    }
}

/// By receiver, the bytes that a role's candidate has to store if the chosen candidates are committed with it.
fn in_transit(
    slots: &[Slot],
    chosen: &[bool],
    at: usize,
    channels: &Channels,
) -> impl Iterator<Item = (RoleId, usize)> {
    let Slot { track: sender, candidate, .. } = &slots[at];
    candidate.iter().flat_map(|candidate| candidate.checkpoint.progress.sent.iter()).map(move |(to, sent)| {
        let Slot { track: receiver, candidate: its_candidate, .. } = &slots[to.index()];
        let next = its_candidate.as_ref().filter(|_| chosen[to.index()]).map(|it| &it.checkpoint.progress);
        let taken = next.unwrap_or(receiver.base()).received.get(sender.role);
        (to, channels.get(sender.role, to).map_or(0, |channel| channel.bytes_to_store(taken, sent)))
    })
}

fn is_cheap(slots: &[Slot], chosen: &[bool], (at, room): (usize, usize), env: &Env, channels: &Channels) -> bool {
    let bytes: usize = in_transit(slots, chosen, at, channels).map(|(_, bytes)| bytes).sum();
    let has_waited =
        slots[at].candidate.as_ref().is_some_and(|candidate| env.now.0 >= candidate.since.0 + RECEIVER_WAIT_MS);
    bytes <= room.min(if has_waited { MAX_DELAYED_BYTES } else { MAX_IMMEDIATE_BYTES })
}
