//! Lets the role instances that run on other agents (in a session with `spread`) outlive the session's own (*home*) agent.
//!
//! An agent that runs workers for another one keeps a transcript of each instance since its last durable checkpoint ([`Custody`]). A new
//! home agent has only the durable journals. It replays each transcript in place of the instance, and then connects the instance, which has
//! been waiting meanwhile. An instance is replaced if the recovery line rolls it back, or if the session gives it an answer that differs
//! from the one in its transcript.
//!
//! This costs no log entry per message. In return, a message between two other agents takes two hops, and survivors
//! wait for the home's lease to end. These roles restart with the home although their own agent is alive:
//!
//! * any role of a session with voting copies, because the votes are in the home's memory;
//! * a role whose running step holds a permit, because the leader frees the session's permits;
//! * any role of a session that is paused, stopped or upgraded before it has a new home;
//! * a role that restarted after a compensation whose record was lost, because the compensation runs again first;
//! * a role whose transcript has exceeded its limit, or lacks the mark of its last durable checkpoint.
//!
//! Invariant: a frame of a transcript reaches the session only after the session has repeated every answer that precedes that frame.

mod custody;
mod survivor;

use bytes::Bytes;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde::{Deserialize, Serialize};

pub use self::custody::{Custody, WorkerId};
pub(crate) use self::survivor::Survivor;
pub use crate::journal::{Mark, Stamp};

/// The header of one frame of a handover. Items nest in order: a worker is followed by its instances, an instance by its segments, and a
/// segment by its lines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// `None` precedes the instances that have returned, and so need no worker.
    Worker(Option<WorkerInfo>),
    Instance(Ledger),
    /// The instance's start, or its checkpoint with this number.
    Segment {
        number: u64,
        stamp: Option<Stamp>,
    },
    Line(Box<Line>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInfo {
    pub(crate) id: WorkerId,
    /// Indexes the revision's role settings.
    pub(crate) pool: usize,
    pub(crate) is_ready: bool,
    /// The highest instance id that the worker has seen.
    pub(crate) last_instance: u64,
}

/// The frame count, credit and status of an instance, accumulated over all its home agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    pub(crate) role: RoleId,
    pub(crate) written: u64,
    /// The credit that the instance has used and that has not been returned.
    pub(crate) spent: u64,
    pub(crate) is_idle: bool,
    /// Whether the instance has started and has not been told to stop.
    pub(crate) may_continue: bool,
}

/// One frame in a transcript.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Line {
    /// An answer to the instance, with the [`checksum`] of its body. The body is not kept.
    Answer(ToWorker, u64),
    /// The instance was told to run the step of this request.
    Run(u64),
    Output(FromWorker),
    /// Frames are missing, because the transcript had reached its limit.
    Gap,
}

/// An instance in a handover.
#[derive(Debug)]
pub(crate) struct Heir {
    /// The id by which the worker knows the instance.
    pub(crate) id: InstanceId,
    pub(crate) ledger: Ledger,
    pub(crate) segments: Vec<Segment>,
}

/// The frames from one checkpoint up to and including the next.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) stamp: Option<Stamp>,
    pub(crate) lines: Vec<(Line, Bytes)>,
}

/// Groups the frames of a handover by worker.
pub(crate) fn parse(frames: Vec<Frame<Item>>) -> Option<Vec<(Option<WorkerInfo>, Vec<Heir>)>> {
    let mut workers: Vec<(_, Vec<Heir>)> = Vec::new();
    for Frame { instance, header, body } in frames {
        match header {
            Item::Worker(info) => workers.push((info, Vec::new())),
            Item::Instance(ledger) => workers.last_mut()?.1.push(Heir { id: instance, ledger, segments: Vec::new() }),
            Item::Segment { number, stamp } => {
                workers.last_mut()?.1.last_mut()?.segments.push(Segment { number, stamp, lines: Vec::new() });
            }
            Item::Line(line) => workers.last_mut()?.1.last_mut()?.segments.last_mut()?.lines.push((*line, body)),
        }
    }
    Some(workers)
}

fn checksum(body: &[u8]) -> u64 {
    (body.len() as u64) << 32 | u64::from(crc32fast::hash(body))
}

/// The request that a frame answers. `run` does not count as an answer, because the role does not see it.
fn answered_request(header: &ToWorker) -> Option<u64> {
    match header {
        ToWorker::Message { request, .. }
        | ToWorker::Signal { request, .. }
        | ToWorker::Result { request, .. }
        | ToWorker::Fired { request, .. }
        | ToWorker::Child { request, .. } => Some(*request),
        _ => None,
    }
}
