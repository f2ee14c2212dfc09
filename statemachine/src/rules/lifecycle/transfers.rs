//! Moves a batch of sessions to other revisions in one log entry, during a rollout.
//!
//! A move wakes a waiting session, so that the new code can request its waits. That is unnecessary if the trial has shown that it
//! requests those that the session already has.

use rekindle_model::command::{Transfer, Upgrade};
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::{Decision, ReplayNote};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::report::{Record, Release};
use rekindle_model::rollback::Change;
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::offloaded::lost_record;

use super::{moves, reshaping, scheduling};
use crate::rules::context::ApplyContext;
use crate::rules::placement::bindings;
use crate::rules::signals::waits::apply_note;
use crate::rules::supervision::cuts;

/// The transfer for an upgrade. `waits` are the records of the trial of `tried`, if every role has come to wait in it.
pub fn prepare(upgrade: Upgrade, tried: &Session, waits: Option<Vec<Record>>) -> Transfer {
    let waits = waits.filter(|records| are_repeated(tried, records));
    let keeps_waiting = waits.is_some();
    let memos = waits.into_iter().flatten().filter(|record| renewed_memo(tried, record).is_some()).collect();
    Transfer { upgrade, keeps_waiting, memos, host: None }
}

pub(crate) fn apply(context: &mut ApplyContext<'_>, transfers: &[Transfer]) -> Reply {
    let refusal = |transfer: &Transfer| Some((transfer.session(), apply_one(context, transfer).err()?));
    let refusals: Vec<_> = transfers.iter().filter_map(refusal).collect();
    if refusals.is_empty() { Reply::Done } else { Reply::Except(refusals) }
}

fn apply_one(context: &mut ApplyContext<'_>, transfer: &Transfer) -> Result<(), Refusal> {
    let generation = transfer.session();
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    if session.past.loaded().is_none() {
        return Err(lost_record(&session.id));
    }
    // Whatever has concerned the session since its trial has made it ready, or has changed its epoch.
    let was_waiting = session.lifecycle.phase == Phase::Waiting;
    match &transfer.upgrade {
        Upgrade::Adopt { adoption, rebind } => {
            if let Some(rebind) = rebind {
                bindings::rebind(context, rebind)?;
            }
            reshaping::adopt(context, adoption)?
        }
        Upgrade::Move(command) => moves::apply(context, command)?,
    };
    // Only an agent can carry out a pending resize.
    if transfer.keeps_waiting && was_waiting && context.state.session(generation).is_some_and(|it| it.reshape.is_none())
    {
        context.change(generation, |session, spec, effects| {
            session.lifecycle.phase = Phase::Waiting;
            for record in &transfer.memos {
                if let Some(change) = renewed_memo(session, record) {
                    cuts::apply(session, spec, change, effects);
                }
            }
        })?;
    }
    if transfer.host.is_some() && context.state.session(generation).is_some_and(|it| it.lifecycle.phase == Phase::Ready)
    {
        scheduling::wake(context, generation, transfer.host.as_ref())?;
    }
    Ok(())
}

/// The change with which a role notes that its current code has reached a wait.
fn renewed_memo<'a>(session: &Session, record: &'a Record) -> Option<&'a Change> {
    let Record::Rollback(change) = record else { return None };
    let Change::Ledger(Decision::Replay { role, note: ReplayNote::Replace { .. } }) = &**change else { return None };
    (role.index() < session.past.roles.len()).then_some(&**change)
}

/// Whether these records of a trial only repeat what the session has stored, apart from memos.
fn are_repeated(session: &Session, records: &[Record]) -> bool {
    let mut copy = session.clone();
    let is_repeated = |record: &Record| match record {
        Record::SetTimer { role, key, .. } | Record::SetTimerAt { role, key, .. } => {
            session.timers.get(*role, key).is_some()
        }
        Record::Child { role, request } => session.knows_child(*role, request),
        Record::Note { role, note } if role.index() < session.past.roles.len() => match &**note {
            Note::Label { key, value } => session.labels.get(key) == Some(value),
            Note::Publish(value) => session.signals.inbox().is_some_and(|it| it.published.get(role) == Some(value)),
            // Applying it would make the form the newest, which is no change of a wait.
            Note::Expect { name, form, is_web }
                if session.signals.expectation(name).is_some_and(|it| (&it.form, it.is_web) == (form, *is_web)) =>
            {
                true
            }
            note => {
                apply_note(&mut copy, *role, note, EntryTime::default());
                true
            }
        },
        Record::Log(_)
        | Record::Timeline { .. }
        | Record::ChildTrace { .. }
        | Record::Release(Release::Evicted { .. }) => true,
        record => renewed_memo(session, record).is_some(),
    };
    records.iter().all(is_repeated) && (&copy.signals, &copy.timers) == (&session.signals, &session.timers)
}
