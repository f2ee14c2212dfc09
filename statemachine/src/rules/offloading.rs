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

use rekindle_model::command::{Action, Command, Transfer};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::offloaded::{LOST, OffloadedSession, RecordId, SessionRecord, lost_record};
use rekindle_model::shared::Shared;
use rekindle_state::history::record_key;
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;
use rekindle_state::tables::keys::Keys;
use rekindle_state::tables::records::can_offload;

use super::context::ApplyContext;
use super::supervision::revocations;

/// The offloaded sessions that must be loaded before a command is applied.
pub(crate) fn needed_by<'a>(apps: &'a Apps, command: &Command) -> Vec<&'a OffloadedSession> {
    if apps.offloaded() == 0 {
        return Vec::new();
    }
    let mut needed: BTreeSet<_> =
        subject(apps, command).into_iter().chain(revocations::concerned(apps, command)).collect();
    if let Command::Transfer(transfers) = command {
        needed.extend(transfers.iter().map(Transfer::session));
    }
    needed.into_iter().filter_map(|session| apps.offloaded.get(&Reverse(session))).map(|it| &**it).collect()
}

/// The one session that a command is for, if the command reads or changes its past.
fn subject(apps: &Apps, command: &Command) -> Option<Generation> {
    let named = |id: &SessionId| apps.ids.get(id).copied();
    match command {
        Command::Operate(_, command) => subject(apps, command),
        Command::Wake { session, host } => host.as_ref().map(|_| *session),
        Command::Place(place) => Some(place.session),
        Command::Adopt(adoption) => Some(adoption.session),
        // The record has the replies, by which a repeated request is recognized.
        Command::Send { id, delivery } => delivery.request.and_then(|_| named(id)),
        Command::Callback { id, name, .. } => {
            let session = apps.find(id)?;
            session.signals.expectation(name).is_some_and(|it| it.is_web).then_some(session.generation)
        }
        Command::Start(start) => start.signal.as_ref().and_then(|_| named(&start.id)),
        Command::Control { action: Action::Cancel | Action::Pause | Action::Delete, .. }
        | Command::Signal(_)
        | Command::Checkpoint { .. }
        | Command::Report(_)
        | Command::Restore(_)
        | Command::StartChild(_)
        | Command::Tick(_)
        | Command::Schedule(_)
        | Command::Rebind(_)
        | Command::Delegation(..)
        | Command::Vacated(..)
        | Command::Deploy(_)
        | Command::Promote(_)
        | Command::Rollout(..)
        | Command::Release(_)
        | Command::OverrideLimit(_)
        | Command::DeleteApp { .. }
        | Command::Expire
        | Command::Archive(_)
        | Command::Erase(_)
        | Command::RecordStore(..)
        | Command::Transfer(_)
        | Command::Offload(_)
        | Command::MarkRecord { .. } => None,
        Command::Control { .. }
        | Command::Reshape { .. }
        | Command::Move(_)
        | Command::Rewind(_)
        | Command::Resolve(_)
        | Command::Relocate(_)
        | Command::ResumeUndone { .. }
        | Command::ResumeRepair(_) => command.named_session().and_then(named),
    }
}

/// Loads sessions, and returns the records that they had.
pub(crate) fn load(apps: &mut Apps, index: &mut Index, records: Vec<SessionRecord>) -> Vec<RecordId> {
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

pub(crate) fn offload(context: &mut ApplyContext<'_>, sessions: &[Generation]) -> Reply {
    for session in sessions {
        offload_one(context.state, context.index, (*session, context.entry), None, context.effects);
    }
    Reply::Done
}

/// Offloads the sessions that an entry has loaded and has left waiting, so that a rollout or a bulk command needs no more memory.
pub(crate) fn offload_again(
    apps: &mut Apps,
    index: &mut Index,
    (loaded, entry): (&[RecordId], u64),
    effects: &mut Vec<Effect>,
) {
    for record in loaded {
        offload_one(apps, index, (record.session, entry), Some(*record), effects);
    }
}

/// Keeps the `former` record if the past has not changed.
fn offload_one(
    apps: &mut Apps,
    index: &mut Index,
    (generation, entry): (Generation, u64),
    former: Option<RecordId>,
    effects: &mut Vec<Effect>,
) {
    if !apps.loaded(generation).is_some_and(can_offload) {
        return;
    }
    let Some(session) = apps.sessions.remove(&Reverse(generation)) else { return };
    let before = Keys::of(&*session).into_owned();
    let (mut head, value) = session.into_inner().offload(entry);
    match former.filter(|former| former.matches(&value)) {
        Some(former) => head.past.record = former,
        None => effects.push(Effect::History(HistoryWrite::Put { key: record_key(&head.past.record), value })),
    }
    index.update(&apps.spec_of(&head).app, Some(&before), Some(&Keys::of(&head)));
    apps.offloaded.insert(Reverse(generation), Shared::new(head));
}

/// A session whose record is found again stays paused until a client resumes it.
pub(crate) fn mark(context: &mut ApplyContext<'_>, record: RecordId, is_lost: bool) -> Result<Reply, Refusal> {
    let session = context.state.offloaded.get_mut(&Reverse(record.session)).filter(|it| it.past.record == record);
    session.ok_or(Refusal::Stale)?.to_mut().past.extras.get_or_insert_default().is_lost = is_lost;
    context.change_head(record.session, |_, _, _| Reply::Done)
}

/// Refuses a command that needs a lost record. A termination continues with an empty past.
pub(super) fn check_subject(context: &mut ApplyContext<'_>, command: &Command) -> Result<(), Refusal> {
    let subject = (context.state.offloaded() > 0).then(|| subject(context.state, command)).flatten();
    let Some(session) = subject.and_then(|session| context.state.offloaded.get(&Reverse(session))) else {
        return Ok(());
    };
    match command {
        Command::Operate(_, command) => check_subject(context, command),
        // Its timers and its timeout still have to leave the queue.
        Command::Wake { .. } => Ok(()),
        Command::Control { action: Action::Terminate, .. } => {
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
