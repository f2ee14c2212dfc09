//! Moves the journals of waiting sessions (their *pasts*) from memory to disk and back.
//!
//! An `Offload` entry writes the records. No entry of its own loads one: which sessions an entry needs whole follows from the state, so each
//! node reads their records before it applies that entry. Signals, timers, cancellations and the results of children change only the head.
//!
//! The entry only names sessions, and every node derives the same record, so no journal travels through the log again.
//! An entry that leaves a session waiting offloads it again.
//!
//! Invariant: offloading changes no reply, directive or session, apart from the estimate of memory.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::context::ApplyContext;
use super::lifecycle::scheduling::has_never_run;
use super::lifecycle::transfers::Transfer;
use super::supervision::revocations;
use crate::apps::model::session::offloaded::{LOST, lost_record};
use crate::apps::model::{
    Action, AppCommand, AppEffect, AppSession, HistoryWrite, OffloadedSession, Phase, RecordId, SessionRecord, limits,
};
use crate::apps::state::Apps;
use crate::apps::state::index::AppIndex;
use crate::apps::state::keys::Keys;
use crate::ids::{Generation, SessionId};
use crate::reply::{AppReply, Refusal};
use crate::shared::Shared;

/// Whether the session waits, and has no work left that only a session in memory can do.
pub(crate) fn can_offload(session: &AppSession) -> bool {
    matches!(session.lifecycle.phase, Phase::Waiting | Phase::Paused)
        && session.lifecycle.admitted
        && session.bytes <= limits::OFFLOADED_BYTES
        && session.placement.layout.is_none()
        && session.children.unfinished.iter().all(|child| child.generation.is_some())
        && !has_never_run(session)
}

/// The offloaded sessions that must be loaded before a command is applied.
pub(crate) fn needed_by<'a>(apps: &'a Apps, command: &AppCommand) -> Vec<&'a OffloadedSession> {
    if apps.offloaded() == 0 {
        return Vec::new();
    }
    let mut needed: BTreeSet<_> =
        subject(apps, command).into_iter().chain(revocations::concerned(apps, command)).collect();
    if let AppCommand::Transfer(transfers) = command {
        needed.extend(transfers.iter().map(Transfer::session));
    }
    needed.into_iter().filter_map(|session| apps.offloaded.get(&Reverse(session))).map(|it| &**it).collect()
}

/// The one session that a command is for, if the command reads or changes its past.
fn subject(apps: &Apps, command: &AppCommand) -> Option<Generation> {
    let named = |id: &SessionId| apps.ids.get(id).copied();
    match command {
        AppCommand::Operate(_, command) => subject(apps, command),
        AppCommand::Wake { session, host } => host.as_ref().map(|_| *session),
        AppCommand::Place(place) => Some(place.session),
        AppCommand::Adopt(adoption) => Some(adoption.session),
        // The record has the replies, by which a repeated request is recognized.
        AppCommand::Send { id, delivery } => delivery.request.and_then(|_| named(id)),
        AppCommand::Callback { id, name, .. } => {
            let session = apps.find(id)?;
            session.signals.expectation(name).is_some_and(|it| it.is_web).then_some(session.generation)
        }
        AppCommand::Start(start) => start.signal.as_ref().and_then(|_| named(&start.id)),
        AppCommand::Control { action: Action::Cancel | Action::Pause | Action::Delete, .. }
        | AppCommand::Signal(_)
        | AppCommand::Checkpoint { .. }
        | AppCommand::Report(_)
        | AppCommand::Restore(_)
        | AppCommand::StartChild(_)
        | AppCommand::Tick(_)
        | AppCommand::Schedule(_)
        | AppCommand::Rebind(_)
        | AppCommand::Delegation(..)
        | AppCommand::Vacated(..)
        | AppCommand::Deploy(_)
        | AppCommand::Promote(_)
        | AppCommand::Rollout(..)
        | AppCommand::Release(_)
        | AppCommand::OverrideLimit(_)
        | AppCommand::DeleteApp { .. }
        | AppCommand::Expire
        | AppCommand::Archive(_)
        | AppCommand::Erase(_)
        | AppCommand::RecordStore(..)
        | AppCommand::Transfer(_)
        | AppCommand::Offload(_)
        | AppCommand::MarkRecord { .. } => None,
        AppCommand::Control { .. }
        | AppCommand::Reshape { .. }
        | AppCommand::Move(_)
        | AppCommand::Rewind(_)
        | AppCommand::Resolve(_)
        | AppCommand::Relocate(_)
        | AppCommand::ResumeUndone { .. }
        | AppCommand::ResumeRepair(_) => command.named_session().and_then(named),
    }
}

/// Loads sessions, and returns the records that they had.
pub(crate) fn load(apps: &mut Apps, index: &mut AppIndex, records: Vec<SessionRecord>) -> Vec<RecordId> {
    let mut loaded = Vec::new();
    for record in records {
        let key = Reverse(record.id.session);
        let Some(head) = apps.offloaded.remove(&key) else { continue };
        loaded.push(record.id);
        let before = Keys::of(&*head).into_owned();
        let session = head.into_inner().load(record);
        index.update(&apps.spec_of(&session).app, Some(&before), Some(&Keys::of(&session)));
        apps.sessions.insert(key, Shared::new(session));
    }
    loaded
}

pub(crate) fn offload(context: &mut ApplyContext<'_>, sessions: &[Generation]) -> AppReply {
    for session in sessions {
        offload_one(context.state, context.index, (*session, context.entry), None, context.effects);
    }
    AppReply::Done
}

/// Offloads the sessions that an entry has loaded and has left waiting, so that a rollout or a bulk command needs no more memory.
pub(crate) fn offload_again(
    apps: &mut Apps,
    index: &mut AppIndex,
    (loaded, entry): (&[RecordId], u64),
    effects: &mut Vec<AppEffect>,
) {
    for record in loaded {
        offload_one(apps, index, (record.session, entry), Some(*record), effects);
    }
}

/// Keeps the `former` record if the past has not changed.
fn offload_one(
    apps: &mut Apps,
    index: &mut AppIndex,
    (generation, entry): (Generation, u64),
    former: Option<RecordId>,
    effects: &mut Vec<AppEffect>,
) {
    if !apps.loaded(generation).is_some_and(can_offload) {
        return;
    }
    let Some(session) = apps.sessions.remove(&Reverse(generation)) else { return };
    let before = Keys::of(&*session).into_owned();
    let (mut head, value) = session.into_inner().offload(entry);
    match former.filter(|former| former.matches(&value)) {
        Some(former) => head.past.record = former,
        None => effects.push(AppEffect::History(HistoryWrite::Put { key: head.past.record.key(), value })),
    }
    index.update(&apps.spec_of(&head).app, Some(&before), Some(&Keys::of(&head)));
    apps.offloaded.insert(Reverse(generation), Shared::new(head));
}

/// A session whose record is found again stays paused until a client resumes it.
pub(crate) fn mark(context: &mut ApplyContext<'_>, record: RecordId, is_lost: bool) -> Result<AppReply, Refusal> {
    let session = context.state.offloaded.get_mut(&Reverse(record.session)).filter(|it| it.past.record == record);
    session.ok_or(Refusal::Stale)?.to_mut().past.extras.get_or_insert_default().is_lost = is_lost;
    context.change_head(record.session, |_, _, _| AppReply::Done)
}

/// Refuses a command that needs a lost record. A termination continues with an empty past.
pub(super) fn check_subject(context: &mut ApplyContext<'_>, command: &AppCommand) -> Result<(), Refusal> {
    let subject = (context.state.offloaded() > 0).then(|| subject(context.state, command)).flatten();
    let Some(session) = subject.and_then(|session| context.state.offloaded.get(&Reverse(session))) else {
        return Ok(());
    };
    match command {
        AppCommand::Operate(_, command) => check_subject(context, command),
        // Its timers and its timeout still have to leave the queue.
        AppCommand::Wake { .. } => Ok(()),
        AppCommand::Control { action: Action::Terminate, .. } => {
            let (generation, blank, now) = (session.generation, session.past.blank_record(), context.now);
            load(context.state, context.index, vec![blank]);
            context.change(generation, |session, spec, _| {
                let text = format!("{LOST}, so its steps and their effects are not listed");
                session.log_line(spec.result_role_in(session.network(spec)), "error", text, now);
            })
        }
        _ => Err(lost_record(&session.id)),
    }
}
