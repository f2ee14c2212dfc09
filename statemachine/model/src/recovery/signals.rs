//! Decides which buffered signals a rollback withdraws, and which received signals it buffers again.

use rekindle_protocol::network::Trigger;

use crate::interactions::ledger::{Link, Withdrawn};
use crate::journal::{Attempt, Event, Signal};
use crate::rollback::{Cut, Origin, Rollback, Rollbacks};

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

/// Deletes the buffered answers to an external role's question. An answer for a role with code identifies its subject, so it stays.
pub fn withdraw_answers(signals: &mut Vec<Signal>, cut: &Cut) {
    signals.retain_mut(|signal| signal.role != cut.role || signal.question.take().is_none() || !cut.is_external);
}

/// Buffers the signals among a role's removed events again. An answer counts only for the question that was shown.
pub fn repeat_signals(signals: &mut Vec<Signal>, cut: &Cut, removed: &[Event], origin: Origin) {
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
