//! Tracks the waits at which a role's earlier run was still waiting, until its replay returns to them, and notes the first new call that
//! the replay makes before that.
//!
//! A wait may be skipped if its timer is due or its timeout has expired, and so may the waits that were open when it
//! began, because they may have been racing it. That excludes a wait whose signal arrived first, and one that has
//! outlasted an earlier timer or timeout, such as that of a heartbeat or a polling loop. So may a wait that directly
//! follows the checkpoint from which the role starts, and a timer after which the journal has another event, because it
//! may have lost a race. Python announces a timeout of asyncio around a wait in a memo. `asyncio.sleep` opens no wait
//! in the cluster, so a replay may skip it.
//!
//! A replay that returns to its wait with another local value looks right.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::printable::excerpt;
use rekindle_wire::frames::FromWorker;

use super::open_waits::{OpenWait, RECEIVE};
use super::records::Record;
use super::request::{Request, split_key, split_name};
use crate::journal::Track;

pub(super) const SHOWN_BYTES: usize = 128;

/// The open waits to which an instance has yet to return.
#[derive(Debug, Default)]
pub(super) struct Skips {
    /// By their keys.
    pub(super) waits: BTreeMap<String, OpenWait>,
    /// The position of the checkpoint at which the instance has started.
    pub(super) checkpoint: Option<u64>,
    /// The length of the journal when the instance started.
    pub(super) end: u64,
    /// The group of the last recorded step, and whether a change of that step stops a replay.
    pub(super) last_step: Option<(String, bool)>,
    pub(super) departure: Option<Departure>,
    pub(super) has_listed: bool,
    /// Set while the departure is held.
    pub(super) deadline: Option<EntryTime>,
    /// The keys of the timers that it has skipped with good reason, each with the position at which it did.
    pub(super) passed: BTreeMap<String, u64>,
}

/// A call or an action that the recorded run has not made.
#[derive(Debug)]
pub(super) struct Departure {
    /// Completes a sentence about the role.
    pub(super) text: String,
    pub(super) place: Option<String>,
    /// False for a read, unless that continues a loop which the recorded run had left.
    pub(super) is_acting: bool,
    pub(super) pauses: Option<bool>,
}

impl Skips {
    /// `None` if there is no open wait.
    pub(super) fn new<'a>(
        waits: BTreeMap<String, OpenWait>,
        track: &Track,
        records: impl Iterator<Item = &'a Record>,
    ) -> Option<Box<Self>> {
        if waits.is_empty() {
            return None;
        }
        let last = records.filter(|it| it.call.kind() == Kind::Step).max_by_key(|it| it.call.position);
        let last_step = last.map(|it| (split_key(&it.key).0.to_owned(), it.signature().is_some_and(|it| it.pauses)));
        let checkpoint = track.has_checkpoint().then_some(track.progress.position);
        Some(Box::new(Skips { waits, checkpoint, end: track.end(), last_step, ..Skips::default() }))
    }

    /// Notes a request of the instance, once it has its key in the journal.
    pub(super) fn note_return(&mut self, request: &Request) {
        self.waits.remove(if matches!(request.header, FromWorker::Receive { .. }) { RECEIVE } else { request.key() });
    }

    /// Notes a request that has no record.
    pub(super) fn note_new(&mut self, request: &Request) {
        if self.waits.is_empty() || request.key().is_empty() || self.departure.as_ref().is_some_and(|it| it.is_acting) {
            return;
        }
        let (text, is_acting) = match (&request.header, request.step()) {
            (_, Some(call)) if call.marker || call.optional => return,
            (FromWorker::Step { name, .. }, call) => {
                let continues = self.last_step.as_ref().is_some_and(|(group, _)| group == request.group());
                (
                    format!("runs step `{}`", excerpt(name, SHOWN_BYTES)),
                    continues || !call.is_some_and(|it| it.readonly),
                )
            }
            (FromWorker::Call { key, .. }, _) => {
                (format!("starts child `{}`", excerpt(split_name(key).1, SHOWN_BYTES)), true)
            }
            _ => return,
        };
        if is_acting || !self.has_listed {
            let pauses = request.signature().map(|it| it.pauses);
            self.departure = Some(Departure { text, place: request.place(), is_acting, pauses });
        }
    }

    /// Is set while the instance gets nothing new, because it may have skipped a wait.
    pub(super) fn deadline(&self) -> Option<EntryTime> {
        self.deadline.filter(|_| !self.waits.is_empty())
    }

    /// Whether a timer with this key is a later one than the skipped timer that had it, because the role has moved on since.
    pub(super) fn has_passed(&self, key: &str, position: u64) -> bool {
        self.passed.get(key).is_some_and(|at| *at < position)
    }
}
