//! Decides when the roles' checkpoints go to the log.
//!
//! Roles save independently. Any combination of their checkpoints is a valid place to replay from, provided that the messages in
//! transit across it are stored too. A checkpoint therefore waits a little for those of its receivers, which make that set small.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::{Checkpoint, Record};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::ids::EntryTime;

use super::context::Context;
use super::track::Track;

/// Messages in transit that a checkpoint may store at once, and after it has waited.
const EAGER_BYTES: usize = 16 << 10;
const PATIENT_BYTES: usize = 2 * limits::VALUE_BYTES;
const WAIT_MS: u64 = 1_000;
/// Checkpoints that rely on each other share an entry, which has at most 8 MiB.
const JOINT_BYTES: usize = 7 << 20;

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) checkpoint: Checkpoint,
    pub(super) since: EntryTime,
}

/// Commits the candidates that are cheap enough. The roles are in the order of their ids.
pub(super) fn commit(roles: &mut [(&mut Track, &mut Option<Candidate>)], context: &mut Context) {
    let mut room = JOINT_BYTES;
    let mut fits = |candidate: &Candidate| {
        room.checked_sub(candidate.checkpoint.state.data.len()).map(|left| room = left).is_some()
    };
    let mut chosen: Vec<bool> = roles.iter().map(|(_, candidate)| candidate.as_ref().is_some_and(&mut fits)).collect();
    while let Some(costly) = (0..roles.len()).find(|&at| chosen[at] && !is_cheap(roles, &chosen, at, context)) {
        chosen[costly] = false;
    }
    let mut committed: Vec<(RoleId, Checkpoint)> = Vec::new();
    for ((track, candidate), _) in roles.iter_mut().zip(chosen).filter(|(_, chosen)| *chosen) {
        let Some(Candidate { checkpoint, .. }) = candidate.take() else { continue };
        track.commit(&checkpoint);
        for (from, received) in checkpoint.progress.received.iter() {
            context.channels.get_mut(from, track.role).drop_through(received);
        }
        committed.push((track.role, checkpoint));
    }
    for (from, checkpoint) in &committed {
        for (to, sent) in checkpoint.progress.sent.iter() {
            for message in context.channels.get_mut(*from, to).store_through(*from, sent) {
                context.reporter.push(Record::Store { to, message });
            }
        }
    }
    for (role, checkpoint) in committed {
        context.reporter.push_now(Record::Checkpoint { role, checkpoint: Box::new(checkpoint) });
    }
}

fn is_cheap(roles: &[(&mut Track, &mut Option<Candidate>)], chosen: &[bool], at: usize, context: &Context) -> bool {
    let (sender, Some(candidate)) = &roles[at] else { return false };
    let to_store = |(to, sent): (RoleId, u64)| {
        let (receiver, its_candidate) = &roles[to.index()];
        let next = its_candidate.as_ref().filter(|_| chosen[to.index()]).map(|it| &it.checkpoint.progress);
        let taken = next.unwrap_or(receiver.base()).received.get(sender.role);
        context.channels.get(sender.role, to).map_or(0, |channel| channel.bytes_to_store(taken, sent))
    };
    let bytes: usize = candidate.checkpoint.progress.sent.iter().map(to_store).sum();
    let has_waited = context.now.0 >= candidate.since.0 + WAIT_MS;
    let has_room = context.channels.stored_bytes() + bytes <= limits::JOURNAL_BYTES / 2;
    bytes == 0 || (has_room && bytes <= if has_waited { PATIENT_BYTES } else { EAGER_BYTES })
}
