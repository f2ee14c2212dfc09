//! Appends the events that an agent reports to the roles' journals, stores their checkpoints, and releases their outputs to clients.

use rekindle_model::effect::Effect;
use rekindle_model::journal::{Checkpoint, Event, Signal, Verdict};
use rekindle_model::session::rule_set::CutRules;
use rekindle_model::session::{RoleState, Session};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_state::history::spill;

use super::withdrawals::withdraw;
use crate::rules::signals::links;
use crate::rules::signals::waits::{end_wait, release_reply};

/// A role's outputs move from memory to the history store when they reach this count, or `SPILL_BYTES`.
const SPILL_OUTPUTS: usize = 256;
const SPILL_BYTES: usize = 256 << 10;

/// Lets clients read an output.
pub(crate) fn release_output(session: &mut Session, role: RoleId, output: Payload, effects: &mut Vec<Effect>) {
    let outputs = &mut session.past.roles[role.index()].outputs;
    if session
        .past
        .rollbacks
        .as_mut()
        .is_some_and(|it| it.unpacked_mut().repeats_output(role, &output, &outputs.recent))
    {
        return;
    }
    outputs.count = outputs.count.saturating_add(1);
    outputs.recent.push(output);
    let bytes: usize = outputs.recent.iter().map(|output| output.data.len()).sum();
    if outputs.recent.len() >= SPILL_OUTPUTS || bytes >= SPILL_BYTES {
        session.spilled_bytes += spill(session.generation, role, outputs, effects);
        session.bytes = session.bytes.saturating_sub(bytes as u64);
    }
}

pub(crate) fn append(session: &mut Session, id: RoleId, event: &Event) {
    if let Event::Signal(signal) = event {
        end_wait(session, signal);
    }
    if matches!(event, Event::Signal(_) | Event::Taken(_)) {
        links::close_question(session, id, matches!(event, Event::Signal(_)));
    }
    let role = &mut session.past.roles[id.index()];
    match event {
        Event::Step(outcome) => {
            role.journal.begun.remove_key(&outcome.attempt.key, |_| true);
            session.steps = session.steps.max(outcome.order);
            let call = session
                .past
                .rollbacks
                .as_mut()
                .and_then(|it| it.unpacked_mut().effects.get_mut(&id)?.calls.get_mut(outcome.attempt.step()));
            if let Some(call) = call.filter(|_| outcome.verdict == Verdict::Ok) {
                call.close_settlement();
                call.doubt = None;
                call.heartbeat = None;
            }
        }
        Event::Fired(fired) => session.timers.remove_key(id, &fired.key),
        Event::Withdrawn(wait) => session.timers.remove_key(id, &wait.key),
        Event::Signal(signal) => {
            role.question = None;
            session.signals.buffered.retain(|buffered| buffered.number != signal.number);
        }
        Event::Cancelled => session.timers.remove(id, |_| true),
        Event::Taken(taken) => {
            role.question = None;
            if taken.hides_from.is_some() {
                role.journal.begun.clear();
            }
            // An answer to the question that the branch has closed is void.
            let is_void = |signal: &Signal| signal.role == id && signal.question.is_some();
            session.signals.buffered.retain(|buffered| Some(buffered.number) != taken.signal && !is_void(buffered));
        }
        Event::Sent { .. }
        | Event::Received { .. }
        | Event::Output
        | Event::Shown
        | Event::Stopped(_)
        | Event::Elapsed(_) => {}
    }
    if matches!(event, Event::Fired(_)) && Mutant::TimerFiresTwice.is_injected() {
        return;
    }
    session.bytes += event.bytes() as u64;
    role.journal.events.push(event.clone());
}

/// Stores a role's checkpoint, and garbage-collects the records that replay no longer needs.
pub(crate) fn store_checkpoint(session: &mut Session, role: RoleId, checkpoint: &Checkpoint) {
    let expired = session.past.ledger_mut().map(|it| it.pass_checkpoint(role, checkpoint));
    withdraw(session, expired.unwrap_or_default(), CutRules::of(session.placement.level));
    if let Some(inbox) = &mut session.signals.inbox {
        let passed = inbox.overwritten.pass(role, checkpoint.progress.position);
        let is_kept = session.placement.rules().repairs;
        if let Some(copy) = session.past.earlier.last_mut().filter(|it| is_kept && !it.encoded.is_empty()) {
            copy.overwritten.append(passed);
        }
    }
    let journal = &mut session.past.roles[role.index()].journal;
    let before = journal.checkpoint.as_ref().map_or(0, |old| old.progress.position);
    let passed = usize::try_from(checkpoint.progress.position.saturating_sub(before)).unwrap_or(usize::MAX);
    let mut folded = Vec::new();
    for event in journal.events.drain(..passed.min(journal.events.len())) {
        if let Event::Step(outcome) = event {
            session.past.activity.reruns.fold(
                &mut session.past.activity.past_steps,
                role,
                &outcome.attempt,
                Some(&outcome),
            );
            folded.push(outcome.attempt);
        }
    }
    session.past.activity.reruns.prune(role, &folded);
    let received = |from| checkpoint.progress.received.get(from) + u64::from(Mutant::StoredDeletedEarly.is_injected());
    journal.stored.retain(|stored| stored.index > received(stored.from) || Mutant::StoredNeverDeleted.is_injected());
    journal.checkpoint = Some(Box::new(checkpoint.clone()));
}

pub(crate) fn release_outputs(
    session: &mut Session,
    is_final: impl Fn(RoleId, u64) -> bool,
    effects: &mut Vec<Effect>,
) {
    let Some(rollbacks) = session.past.ledger_mut() else { return };
    let released: Vec<_> = rollbacks.held.extract_if(.., |(role, position, _)| is_final(*role, *position)).collect();
    let replies: Vec<_> = rollbacks.replies.extract_if(.., |held| is_final(held.role, held.position)).collect();
    for held in replies {
        release_reply(session, held.signal, held.reply);
    }
    for (role, _, output) in released {
        release_output(session, role, output, effects);
    }
}

/// Deletes failed outcomes of a role, so that their steps run again.
pub(crate) fn retract(session: &mut Session, role: RoleId, steps: &[u64]) {
    let Some(RoleState { journal, .. }) = session.past.roles.get_mut(role.index()) else { return };
    if session.placement.rules().extensions {
        session.past.activity.reruns.note(role, &journal.events, steps);
    }
    if !steps.is_empty() {
        session.past.activity.rests.remove(&role);
    }
    journal.retract(steps);
}
