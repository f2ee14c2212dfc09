//! Stores a recovery that an agent has decided: shortens (*cuts*) the journals of the affected roles to the recovery line, and applies the
//! agent's later decisions about the calls that were cut off.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Trigger;

use super::journals::{release_outputs, store_checkpoint};
use super::late_answers::{ASKED_AGAIN, passed_waits};
use super::trace::Trace;
use super::withdrawals;
use crate::apps::model::interactions::ledger::{Link, Withdrawn};
use crate::apps::model::{
    AppEffect, AppSession, Attempt, BACKOFF_KEY, Change, Cut, Decision, Event, FiredTimer, Origin, Recovery,
    RevisionSpec, Rewind, Rollback, Rollbacks, Signal, limits,
};
use crate::apps::rules::children::{announce_replaced, drop_child, transfer_child};
use crate::apps::rules::signals::links;
use crate::apps::rules::signals::waits::{release_reply, withdraw_waits};
use crate::apps::rules::timeline::{note_refusal, note_rollback};

pub(crate) fn apply(session: &mut AppSession, spec: &RevisionSpec, change: &Change, effects: &mut Vec<AppEffect>) {
    if matches!(change, Change::Refused) {
        note_refusal(session);
    }
    let withdrawn = session.rollbacks_mut().apply(change);
    let may_orphan = matches!(change, Change::Ledger(Decision::Accept(_) | Decision::Conclude | Decision::Outdate(_)));
    announce_replaced(session, &withdrawn, may_orphan, effects);
    withdrawals::withdraw(session, withdrawn);
    match change {
        Change::Call { call, .. } => session.bytes += call.bytes() as u64,
        Change::Late { outcome, .. } => {
            session.steps = session.steps.max(outcome.order);
            session.bytes += outcome.value.size() as u64;
        }
        Change::Cut { rollback, execution } => cut(session, spec, rollback.clone(), execution, effects),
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
        Change::Ledger(_) | Change::Forget { .. } | Change::Blocked { .. } | Change::Refused => {}
    }
}

fn cut(
    session: &mut AppSession,
    spec: &RevisionSpec,
    mut rollback: Rollback,
    execution: &str,
    effects: &mut Vec<AppEffect>,
) {
    let (mut rollbacks, origin) = (session.past.rollbacks.take().unwrap_or_default(), rollback.origin);
    rollback.request = rollbacks.request.as_ref().and_then(Rewind::request_id).filter(|_| origin.is_requested());
    links::cut(session, &rollback);
    if let Some(answers) = rollback.terms.as_mut().and_then(|it| it.answers.as_mut()) {
        answers.waits.extend(passed_waits(session, session.network(spec), &rollback.cuts));
        let earlier = rollbacks.answers.as_ref().filter(|_| rollbacks.is_repairing());
        answers.waits.extend(earlier.into_iter().flat_map(|it| it.waits.iter().cloned()));
    }
    if session.placement.rules().ledger {
        let journals: Vec<_> = session.past.roles.iter().map(|role| &role.journal).collect();
        let links = Trace::of(spec, session.network(spec), &journals)
            .links(&rollback.cuts, session.placement.rules().ordered_claims);
        let timers = withdrawals::recorded_timers(&rollbacks);
        let dropped = rollback.terms.as_ref().map_or_default(|terms| terms.dropped.clone());
        let roles = session.past.roles.len();
        let withdrawn = cut_with_signals(
            &mut rollbacks,
            (&mut rollback, execution),
            (roles, &links),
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
        if session.placement.rules().loss_reports {
            rollbacks.complete_plan(&mut rollback, &withdrawn, &session.signals.buffered);
        }
        announce_replaced(session, &withdrawn, false, effects);
        withdrawals::withdraw(session, withdrawn);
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
    session.past.rollbacks = Some(rollbacks);
    session.measure();
    session.notify(effects);
}

/// Applies a rollback to a ledger and to the buffered signals, which the agent and the nodes have to do alike.
///
/// `cut_journal` cuts a role's journal in `owner`, and returns the removed events and its open attempts.
pub fn cut_with_signals<Owner>(
    ledger: &mut Rollbacks,
    (rollback, execution): (&mut Rollback, &str),
    (roles, links): (usize, &[Link]),
    owner: &mut Owner,
    signals_of: fn(&mut Owner) -> &mut Vec<Signal>,
    mut cut_journal: impl FnMut(&mut Owner, &Cut) -> (Vec<Event>, Vec<Attempt>),
) -> Vec<Withdrawn> {
    let origin = rollback.origin;
    let terms = rollback.terms.clone().unwrap_or_default();
    terms.filter_signals(signals_of(owner));
    let withdrawn = ledger.displace(rollback, execution, (roles, links), |cut| {
        withdraw_answers(signals_of(owner), cut);
        let (removed, open) = cut_journal(owner, cut);
        repeat_signals(signals_of(owner), cut, &removed, origin);
        (removed, open)
    });
    terms.filter_signals(signals_of(owner));
    withdrawn
}

/// Gives a rollback the time of the recovery that it belongs to. It counts as another recovery, because it restarts other roles.
fn note_recovery(session: &mut AppSession, rollback: &mut Rollback, previous: Option<&Rollback>) {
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

fn cut_journal(session: &mut AppSession, cut: &Cut) -> (Vec<Event>, Vec<Attempt>) {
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
fn repeat_timers(session: &mut AppSession, cut: &Cut, removed: &[Event], origin: Origin) {
    for event in removed {
        if let Event::Fired(timer) = event
            && !(origin.is_manual() && timer.key.ends_with(BACKOFF_KEY))
        {
            session.timers.add_fired(cut.role, FiredTimer::clone(timer));
        }
    }
}

/// Deletes the buffered answers to an external role's question. An answer for a role with code identifies its subject, so it stays.
pub(super) fn withdraw_answers(signals: &mut Vec<Signal>, cut: &Cut) {
    signals.retain_mut(|signal| signal.role != cut.role || signal.question.take().is_none() || !cut.is_external);
}

/// Buffers the signals among a role's removed events again. An answer counts only for the question that was shown.
pub(super) fn repeat_signals(signals: &mut Vec<Signal>, cut: &Cut, removed: &[Event], origin: Origin) {
    let mut follows_message = false;
    signals.extend(removed.iter().filter_map(|event| {
        follows_message |= matches!(event, Event::Received { .. });
        match event {
            Event::Signal(signal) if !cut.is_external => Some(Signal { question: None, ..(**signal).clone() }),
            // The operator decides which answers count.
            Event::Signal(signal) if origin == Origin::Repair => {
                Some(Signal { question: None, ..(**signal).clone() }).filter(|signal| signal.number > 0)
            }
            // Only a session that expects rollbacks binds each answer to the question that is open when it arrives.
            Event::Signal(signal) if signal.question.is_some() || (follows_message && origin.is_manual()) => None,
            // Number 0 stands for the answer of a member that the quorum did not wait for.
            Event::Signal(signal) => Some((**signal).clone()).filter(|signal| signal.number > 0),
            Event::Taken(taken) => {
                let Trigger::Signal { name } = &taken.trigger else { return None };
                let (label, payload, time) = (name.clone(), taken.payload.clone(), taken.progress.now);
                Some(Signal { number: taken.signal?, role: cut.role, label, payload, time, question: None })
            }
            _ => None,
        }
    }));
    signals.sort_by_key(|signal| signal.number);
}
