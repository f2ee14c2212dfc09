//! Moves a batch of sessions to other revisions in one log entry, during a rollout.
//!
//! A move wakes a waiting session, so that the new code can request its waits. That is unnecessary if the trial has shown that it
//! requests those that the session already has.

use super::{moves, reshaping, scheduling};
pub use crate::apps::model::command::{Transfer, Upgrade};
use crate::apps::model::session::offloaded::lost_record;
use crate::apps::model::{AppCommand, AppSession, Change, Decision, Note, Phase, Record, Release, ReplayNote};
use crate::apps::rules::context::ApplyContext;
use crate::apps::rules::placement::bindings;
use crate::apps::rules::signals::waits::apply_note;
use crate::apps::rules::supervision::cuts;
use crate::cluster::features::{Feature, Level};
use crate::encoding::bytes;
use crate::ids::{EntryTime, Generation};
use crate::reply::{AppReply, Refusal};

impl Transfer {
    /// `waits` are the records of the trial of `tried`, if every role has come to wait in it.
    pub fn new(upgrade: Upgrade, tried: &AppSession, waits: Option<Vec<Record>>) -> Self {
        let waits = waits.filter(|records| are_repeated(tried, records));
        let keeps_waiting = waits.is_some();
        let memos = waits.into_iter().flatten().filter(|record| renewed_memo(tried, record).is_some()).collect();
        Transfer { upgrade, keeps_waiting, memos, host: None }
    }

    /// The commands that a cluster at this level accepts for it.
    pub fn commands(self, level: Level) -> Vec<AppCommand> {
        if level.has(Feature::Transfers) {
            return vec![AppCommand::Transfer(vec![self])];
        }
        match self.upgrade {
            Upgrade::Adopt { adoption, rebind } => {
                let rebind = rebind.map(|rebind| AppCommand::Rebind(Box::new(rebind)));
                rebind.into_iter().chain([AppCommand::Adopt(Box::new(adoption))]).collect()
            }
            Upgrade::Move(command) => vec![AppCommand::Move(Box::new(command))],
        }
    }

    /// The bytes that it adds to an entry.
    pub fn size(&self) -> usize {
        bytes::encode(self).len()
    }

    pub(crate) fn session(&self) -> Generation {
        match &self.upgrade {
            Upgrade::Adopt { adoption, .. } => adoption.session,
            Upgrade::Move(command) => command.tried_at.0,
        }
    }
}

pub(crate) fn apply(context: &mut ApplyContext<'_>, transfers: &[Transfer]) -> AppReply {
    let refusal = |transfer: &Transfer| Some((transfer.session(), apply_one(context, transfer).err()?));
    let refusals: Vec<_> = transfers.iter().filter_map(refusal).collect();
    if refusals.is_empty() { AppReply::Done } else { AppReply::Except(refusals) }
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
fn renewed_memo<'a>(session: &AppSession, record: &'a Record) -> Option<&'a Change> {
    let Record::Rollback(change) = record else { return None };
    let Change::Ledger(Decision::Replay { role, note: ReplayNote::Replace { .. } }) = &**change else { return None };
    (role.index() < session.past.roles.len()).then_some(&**change)
}

/// Whether these records of a trial only repeat what the session has stored, apart from memos.
fn are_repeated(session: &AppSession, records: &[Record]) -> bool {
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
