//! Updates a session after a rollback: ends the timers, waits, callbacks and child sessions that its roles no longer have, and returns its
//! published values and labels to their earlier state.

use std::collections::BTreeSet;

use rekindle_model::interactions::effects::Fate;
use rekindle_model::interactions::inbox::CALLBACK_LABEL;
use rekindle_model::interactions::ledger::{Kind, Withdrawn};
use rekindle_model::interactions::shown::Value;
use rekindle_model::journal::{DEADLINE_KEY, Event, FiredTimer, Signal};
use rekindle_model::rollback::{AffectedStep, Cut, Rollbacks};
use rekindle_model::session::Session;
use rekindle_model::session::rule_set::CutRules;
use rekindle_protocol::image::RoleId;

use crate::rules::children::drop_child;
use crate::rules::signals::waits::{change_inbox, close_callback, prune_waits, release_reply, withdraw_url};

pub(crate) fn withdraw(session: &mut Session, withdrawn: Vec<Withdrawn>, rules: CutRules) {
    for Withdrawn { role, id, leftover } in withdrawn {
        match leftover.call.kind() {
            Kind::Step => {}
            Kind::Child => drop_child(session, role, &id),
            Kind::Timer | Kind::Wait => session.timers.remove_key(role, &id),
            Kind::Callback => {
                let is_lost = !leftover.is_discarded && leftover.call.is_delivered(&session.signals.buffered);
                if is_lost && rules.loss_reports {
                    let (key, name) = (leftover.key, CALLBACK_LABEL.to_owned());
                    session.rollbacks_mut().list(AffectedStep {
                        role,
                        key,
                        name,
                        fate: Fate::Uncompensated,
                        arguments: String::new(),
                        count: 0,
                    });
                }
                if rules.withdraws_urls {
                    withdraw_url(session, &leftover.call.name);
                } else {
                    close_callback(session, &leftover.call.name);
                }
            }
        }
    }
}

/// The ids of the timers that roles have set, as opposed to the timeouts of their waits.
pub(crate) fn recorded_timers(rollbacks: &Rollbacks) -> BTreeSet<(RoleId, String)> {
    let calls = rollbacks.effects.pairs().flat_map(|(role, it)| it.calls.iter().map(|(key, call)| (*role, key, call)));
    calls.filter(|(.., call)| call.kind() == Kind::Timer).map(|(role, key, call)| (role, call.id(key))).collect()
}

/// Closes a role's questions, returns its shown values to the line, and lets it receive the outcomes of its timers and children again.
pub(crate) fn cut(session: &mut Session, cut: &Cut, removed: &[Event], timers: &BTreeSet<(RoleId, String)>) {
    let role = cut.role;
    let waits: BTreeSet<String> =
        session.signals.waits().filter(|it| it.role == role).map(|it| it.listener.key.clone()).collect();
    let has_new_deadline = removed.iter().any(|event| matches!(event, Event::Received { .. }));
    session
        .timers
        .remove(role, |timer| waits.contains(&timer.key) || (has_new_deadline && timer.key.starts_with(DEADLINE_KEY)));
    prune_waits(session);
    for event in removed {
        if let Event::Fired(timer) = event
            && (timer.outcome.is_some() || timers.contains(&(role, timer.key.clone())))
        {
            session.timers.add_fired(role, FiredTimer::clone(timer));
        }
    }
    let values = session.signals.inbox.as_mut().map(|inbox| inbox.overwritten.revert(role, cut.to));
    for value in values.unwrap_or_default() {
        match value {
            Value::Published(Some(value)) => change_inbox(session, |inbox| drop(inbox.published.insert(role, value))),
            Value::Published(None) => change_inbox(session, |inbox| drop(inbox.published.remove(&role))),
            Value::Label(key, value) => drop(session.change_label(key, value)),
        }
    }
}

/// Ends the timers and waits that the role no longer has, and drops the answers that can count for no other question.
pub(crate) fn sweep(session: &mut Session, role: RoleId, kept: &[String]) {
    let kept: BTreeSet<&str> = kept.iter().map(String::as_str).collect();
    let effects = session.past.ledger().and_then(|it| it.effects_of(role));
    session.timers.remove(role, |timer| {
        let is_leftover = effects.is_some_and(|it| it.displaced.contains_key(&timer.key));
        timer.outcome.is_none() && !timer.key.starts_with(DEADLINE_KEY) && !kept.contains(&*timer.key) && !is_leftover
    });
    let is_void = |signal: &mut Signal| {
        signal.role == role && signal.answered().is_some_and(|(key, subject)| subject.is_empty() && !kept.contains(key))
    };
    let void: Vec<u64> = session.signals.buffered.extract_if(.., is_void).map(|signal| signal.number).collect();
    for number in void {
        release_reply(session, number, Err("a rollback has withdrawn the question that it answered".to_owned()));
    }
}
