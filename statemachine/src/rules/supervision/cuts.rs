//! Stores a recovery that an agent has decided: shortens (*cuts*) the journals of the affected roles to the recovery line, and applies the
//! agent's later decisions about the calls that were cut off.

use rekindle_model::effect::Effect;
use rekindle_model::interactions::ledger::Decision;
use rekindle_model::journal::{Attempt, BACKOFF_KEY, Event, FiredTimer, Recovery};
use rekindle_model::limits;
use rekindle_model::recovery::signals::{cut_with_signals, repeat_signals, withdraw_answers};
use rekindle_model::recovery::trace::Trace;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::rewind::Rewind;
use rekindle_model::rollback::{Change, Cut, Origin, Rollback};
use rekindle_model::session::Session;
use rekindle_model::session::rule_set::CutRules;
use rekindle_protocol::image::RoleId;

use super::journals::{release_outputs, store_checkpoint};
use super::late_answers::{ASKED_AGAIN, passed_waits};
use super::withdrawals;
use crate::rules::children::{announce_replaced, drop_child, transfer_child};
use crate::rules::signals::links;
use crate::rules::signals::waits::{release_reply, withdraw_waits};
use crate::rules::timeline::note_rollback;

pub(crate) fn apply(session: &mut Session, spec: &RevisionSpec, change: &Change, effects: &mut Vec<Effect>) {
    if let Some(reason) = change.refusal_reason(&session.past.activity.log) {
        session.rollbacks_mut().refuse_request(reason);
    }
    let rules = CutRules::of(session.placement.level);
    let withdrawn = session.rollbacks_mut().apply(change);
    let may_orphan = matches!(change, Change::Ledger(Decision::Accept(_) | Decision::Conclude | Decision::Outdate(_)));
    announce_replaced(session, &withdrawn, may_orphan, effects);
    withdrawals::withdraw(session, withdrawn, rules);
    match change {
        Change::Call { call, .. } => session.bytes += call.bytes() as u64,
        Change::Late { outcome, .. } => {
            session.steps = session.steps.max(outcome.order);
            session.bytes += outcome.value.size() as u64;
        }
        Change::Cut { rollback, execution } => cut(session, spec, rollback.clone(), execution, rules, effects),
        Change::Stage => session.rollbacks_mut().is_staging = true,
        Change::Commit => {
            for (role, checkpoint) in std::mem::take(&mut session.rollbacks_mut().staged) {
                store_checkpoint(session, role, &checkpoint);
            }
            session.measure();
        }
        Change::Stable(line) => {
            let is_stable = |role: RoleId, position: u64| line.iter().any(|(its, end)| *its == role && position < *end);
            release_outputs(session, is_stable, effects);
        }
        Change::DropChild { role, key } => drop_child(session, *role, key),
        Change::Ledger(Decision::Sweep { role, kept }) => withdrawals::sweep(session, *role, kept),
        Change::Ledger(Decision::Claim { role, key, leftover, call, .. })
            if call.is_child() && call.joined.is_some() && *role != leftover.0 =>
        {
            transfer_child(session, leftover, *role, &call.id(key), &call.name);
            session.notify(effects);
        }
        Change::Ledger(_)
        | Change::Forget { .. }
        | Change::Blocked { .. }
        | Change::Refused { .. }
        | Change::RefusedInLog => {}
    }
}

/// Shortens the journals, and withdraws what the roles had done past the line.
pub(crate) fn cut(
    session: &mut Session,
    spec: &RevisionSpec,
    mut rollback: Rollback,
    execution: &str,
    rules: CutRules,
    effects: &mut Vec<Effect>,
) {
    let (mut rollbacks, origin) = (session.past.rollbacks.take().unwrap_or_default().unpack(), rollback.origin);
    rollback.request = rollbacks.request.as_ref().and_then(Rewind::request_id).filter(|_| origin.is_requested());
    links::cut(session, &rollback);
    if let Some(answers) = rollback.terms.as_mut().and_then(|it| it.answers.as_mut()) {
        answers.waits.extend(passed_waits(session, session.network(spec), &rollback.cuts));
        let earlier = rollbacks.answers.as_ref().filter(|_| rollbacks.is_repairing());
        answers.waits.extend(earlier.into_iter().flat_map(|it| it.waits.iter().cloned()));
    }
    if rules.ledger {
        let journals: Vec<_> = session.past.roles.iter().map(|role| &role.journal).collect();
        let links = Trace::of(spec, session.network(spec), &journals).links(&rollback.cuts, rules.ordered_claims);
        let timers = withdrawals::recorded_timers(&rollbacks);
        let dropped = rollback.terms.as_ref().map_or_default(|terms| terms.dropped.clone());
        let role_count = session.past.roles.len();
        let withdrawn = cut_with_signals(
            &mut rollbacks,
            (&mut rollback, execution),
            (role_count, &links),
            session,
            |session| &mut session.signals.buffered,
            |session, cut| {
                let (removed, open) = cut_journal(session, cut);
                withdrawals::cut(session, cut, &removed, &timers);
                (removed, open)
            },
        );
        for number in dropped {
            release_reply(session, number, Err(ASKED_AGAIN.to_owned()));
        }
        if rules.loss_reports {
            rollbacks.complete_plan(&mut rollback, &withdrawn, &session.signals.buffered);
        }
        announce_replaced(session, &withdrawn, false, effects);
        withdrawals::withdraw(session, withdrawn, rules);
    } else {
        rollbacks.cut(&mut rollback, execution, |cut| {
            let (removed, open) = cut_journal(session, cut);
            repeat_signals(&mut session.signals.buffered, cut, &removed, origin);
            repeat_timers(session, cut, &removed, origin);
            (removed, open)
        });
    }
    rollback.steps.drain(..rollback.steps.len().saturating_sub(limits::SUMMARY_ENTRIES));
    note_recovery(session, &mut rollback, rollbacks.history.last());
    note_rollback(session, &rollback);
    if rollbacks.history.len() >= limits::ROLLBACKS {
        rollbacks.history.remove(0);
    }
    rollbacks.history.push(rollback);
    session.past.rollbacks = Some(rollbacks.into());
    session.measure();
    session.notify(effects);
}

/// Gives a rollback the time of the recovery that it belongs to. It counts as another recovery, because it restarts other roles.
fn note_recovery(session: &mut Session, rollback: &mut Rollback, previous: Option<&Rollback>) {
    let is_its = |recovery: &&Recovery| {
        // A role whose step was running is lost later than the other roles of its worker.
        let is_rest = |previous: &Rollback| {
            let is_late = |role: &RoleId| recovery.concerns(*role) && !previous.failed.contains(role);
            recovery.death.is_some() && !rollback.failed.is_empty() && rollback.failed.iter().all(is_late)
        };
        !rollback.origin.is_requested()
            && previous.is_none_or(|previous| previous.time < recovery.time || is_rest(previous))
            && (recovery.role.is_none() || rollback.cuts.iter().any(|cut| recovery.concerns(cut.role)))
    };
    if let Some(recovery) = session.past.activity.recoveries.last().filter(is_its) {
        rollback.time = recovery.time;
        session.past.activity.recovered += 1;
    } else if let Some(first) = rollback.cuts.first() {
        let (time, cause) = (rollback.time, rollback.cause.clone());
        session.past.activity.note_recovery(Recovery {
            time,
            cause,
            role: Some(first.role),
            stays_down: false,
            death: None,
        });
    }
}

fn cut_journal(session: &mut Session, cut: &Cut) -> (Vec<Event>, Vec<Attempt>) {
    for (to, role) in (0..).map(RoleId).zip(&mut session.past.roles) {
        role.journal.stored.retain(|stored| stored.from != cut.role || stored.index <= cut.sent.get(to));
    }
    session.past.activity.rests.remove(&cut.role);
    let role = &mut session.past.roles[cut.role.index()];
    let removed = role.journal.events.split_off(role.journal.index_of(cut.to));
    let open = std::mem::take(&mut role.journal.begun).into_iter().collect();
    if role.question.take().is_some() || !removed.is_empty() {
        withdraw_answers(&mut session.signals.buffered, cut);
        withdraw_waits(session, cut.role);
    }
    (removed, open)
}

/// At level 6, every timer past the line fires again.
fn repeat_timers(session: &mut Session, cut: &Cut, removed: &[Event], origin: Origin) {
    for event in removed {
        if let Event::Fired(timer) = event
            && !(origin.is_manual() && timer.key.ends_with(BACKOFF_KEY))
        {
            session.timers.add_fired(cut.role, FiredTimer::clone(timer));
        }
    }
}
