//! Finds the signals, timers and messages for which an earlier run of a role was waiting, and when each of those waits ends by itself, so
//! that the agent can detect a replay that skips one.
//!
//! A wait with a signature has a call in the ledger. For the others, and for a `receive`, the agent keeps a memo that names their code.

use std::collections::BTreeMap;

use rekindle_model::directive::OpenWaits;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::{Kind, split_id};
use rekindle_model::interactions::signature::Deviation;
use rekindle_model::journal::Event;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::FromWorker;
use rekindle_wire::matching::{DATE_ARGUMENT, DURATION_ARGUMENT, EXPIRY_MEMO};

use super::records::Record;
use super::request::{Request, split_name};
use crate::interactions::CallLog;
use crate::journal::{Env, Track};

/// Stands for the key of a `receive`, which has none.
pub(super) const RECEIVE: &str = "receive";
pub(super) const RECEIVE_MEMO: &str = "open/receive";
pub(super) const UNSIGNED_MEMO: &str = "open/waits";

/// The place in its journal at which a role was waiting, and its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(super) position: u64,
    /// The number of messages that it had received.
    pub(super) received: u64,
    pub(super) build: Option<u64>,
}

impl Opening {
    /// Reads a memo with its ids. A rollback or a resize outdates it.
    pub(super) fn load(role: RoleId, key: &str, env: &Env, calls: &CallLog) -> Option<(Self, Vec<String>)> {
        let memo = calls.state.replays_of(role)?.memos.get(&key.to_owned())?;
        let (stamp, received, build, ids): ((u64, usize), _, _, _) = serde_json::from_str(&memo.value).ok()?;
        (stamp == (calls.state.count, env.network.roles.len()))
            .then_some((Opening { position: memo.position?, received, build }, ids))
    }
}

/// The latest waits and timers without a signature that an instance has requested at one position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unsigned {
    pub(super) position: u64,
    pub(super) first_request: u64,
}

impl Unsigned {
    /// Returns the latest ones after this request.
    pub(super) fn after(latest: Option<Self>, request: &Request, position: u64) -> Option<Self> {
        match request.header {
            FromWorker::Listen { request: first_request, signature: None, .. }
            | FromWorker::Sleep { request: first_request, signature: None, .. } => {
                latest.filter(|it| it.position == position).or(Some(Unsigned { position, first_request }))
            }
            _ => latest,
        }
    }
}

#[derive(Debug)]
pub(super) struct OpenWait {
    /// The key of its timer in the cluster.
    pub(super) id: String,
    /// That of the signal or the timer.
    pub(super) name: String,
    pub(super) kind: WaitKind,
    pub(super) position: u64,
    pub(super) build: Option<u64>,
    /// The setting under which it was recorded, if it has a signature.
    pub(super) pauses: Option<bool>,
    /// When its timer or its timeout ends, if that is known.
    end: Option<EntryTime>,
    duration_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitKind {
    Signal,
    Timer,
    /// The role had received so many messages before it.
    Receive(u64),
}

impl OpenWait {
    /// `None` unless it is a wait or a timer that a replay has to repeat.
    pub(super) fn of_record(record: &Record, track: &Track) -> Option<Self> {
        let signature = record.signature().filter(|it| record.is_awaited && !it.allows(&Deviation::Omission))?;
        let value = |name: &str| signature.arguments.iter().find(|it| it.0 == name).map(|it| it.1);
        let kind = match record.call.kind() {
            Kind::Wait => WaitKind::Signal,
            Kind::Timer => WaitKind::Timer,
            Kind::Step | Kind::Child | Kind::Callback => return None,
        };
        let end = value(DATE_ARGUMENT).map(EntryTime).or_else(|| record.call.deadline().map(|it| it.due));
        // A later position has followed a failure that is now deleted, so the replay may take another path.
        (record.call.position <= track.end()).then(|| OpenWait {
            id: record.call.id(&record.key),
            name: record.name().to_owned(),
            kind,
            position: record.call.position,
            build: signature.build,
            pauses: Some(signature.pauses),
            end,
            duration_ms: value(DURATION_ARGUMENT).filter(|_| end.is_none()),
        })
    }

    fn unsigned(id: String, name: &str, kind: WaitKind, Opening { position, build, .. }: &Opening) -> Self {
        let (position, build) = (*position, *build);
        OpenWait { id, name: name.to_owned(), kind, position, build, pauses: None, end: None, duration_ms: None }
    }

    /// Whether a role has to repeat it, given the checkpoint at which the role starts and the length of its journal.
    ///
    /// A restored role may run other code than the recorded one before its first wait, such as a step that reconnects. A timer that a
    /// later event has overtaken may have lost a race, after which it stays registered without a caller.
    pub(super) fn is_owed(&self, checkpoint: Option<u64>, end: u64) -> bool {
        checkpoint != Some(self.position) && (self.kind != WaitKind::Timer || self.position >= end)
    }

    /// When it ends by itself, for a role at the end of its journal. A duration began no earlier than that role's clock, unless it is concurrent.
    pub(super) fn end(&self, track: &Track) -> Option<EntryTime> {
        let by_duration = self.duration_ms.map(|ms| EntryTime(track.progress.now.0.saturating_add(ms)));
        self.end.into_iter().chain(by_duration).min()
    }
}

/// Adds the waits that have no signature, and the expiry that the SDK has announced. `receive` is what a lost instance has left.
pub(super) fn complete(
    open: &mut BTreeMap<String, OpenWait>,
    track: &Track,
    env: &Env,
    calls: &CallLog,
    (waits, receive): (&OpenWaits, Option<&Opening>),
) {
    let is_ahead = |it: &Opening| (track.progress.position..=track.end()).contains(&it.position) && it.build.is_some();
    let stored = Opening::load(track.role, RECEIVE_MEMO, env, calls).map(|(opening, _)| opening);
    if let Some(opening) = receive.into_iter().chain(&stored).filter(|it| is_ahead(it)).max_by_key(|it| it.position) {
        let mut later = track.numbered_from(opening.position);
        if !later.any(|(_, event)| matches!(event, Event::Received { .. })) {
            let (id, kind) = (format!("{RECEIVE}/{}", opening.received), WaitKind::Receive(opening.received));
            open.insert(RECEIVE.to_owned(), OpenWait::unsigned(id, RECEIVE, kind, opening));
        }
    }
    if let Some((opening, ids)) = Opening::load(track.role, UNSIGNED_MEMO, env, calls).filter(|(it, _)| is_ahead(it)) {
        for id in ids.iter().filter(|id| waits.contains_key(*id) && !may_be_answered(track, &opening, id)) {
            let key = split_id(id).1;
            let (kind, name) = split_name(key);
            let kind = if kind == "signal" { WaitKind::Signal } else { WaitKind::Timer };
            open.insert(key.to_owned(), OpenWait::unsigned(id.clone(), name, kind, &opening));
        }
    }
    let expiry = calls.state.replays_of(track.role).and_then(|it| it.memos.get(&EXPIRY_MEMO.to_owned()));
    if let Some((time, key)) = expiry.and_then(|it| it.value.split_once(' '))
        && let (Some(wait), Ok(time)) = (open.get_mut(key), time.parse())
    {
        wait.end = wait.end.into_iter().chain([EntryTime(time)]).min();
    }
}

/// The agent's list of waits may be older than the journal.
fn may_be_answered(track: &Track, opening: &Opening, id: &str) -> bool {
    track.numbered_from(opening.position).any(|(_, event)| match event {
        Event::Signal(signal) => signal.answered().is_none_or(|(its, _)| its == id),
        Event::Fired(timer) => timer.key == id,
        Event::Withdrawn(wait) => wait.key == id,
        _ => false,
    })
}
