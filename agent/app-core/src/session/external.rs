//! Plays an external role: it receives whatever is sent to it, and sends what clients signal.

use rekindle_protocol::network::{Network, Transition};
use rekindle_statemachine::apps::journal::{Event, Question, Record, Signal};
use rekindle_statemachine::apps::payload::Payload;

use super::branches;
use super::context::Context;
use super::slot::Slot;
use super::track::Track;

/// A larger payload is left out of a question.
const MAX_QUESTION_BYTES: usize = 64 << 10;

/// Advances the role until it is blocked.
pub(super) fn advance(slot: &mut Slot, network: &Network, context: &mut Context) {
    loop {
        branches::advance(slot, network, context);
        let track = &mut slot.track;
        let moved = match track.recorded().cloned() {
            Some(event) => replay(track, network, context, &event),
            None if context.stop.is_some() || track.progress.down => None,
            None => receive(track, network, context).or_else(|| signal(track, network, context)),
        };
        if moved.is_none() {
            return;
        }
    }
}

/// The sends that clients can make now.
fn answers<'a>(track: &Track, network: &'a Network) -> impl Iterator<Item = Transition<'a>> {
    track.progress.cursor.answers(track.machine(network))
}

/// Whether a client could let the role continue.
pub(super) fn awaits_signal(track: &Track, network: &Network) -> bool {
    answers(track, network).next().is_some()
}

/// Whether the role is external and a quorum has been reached without it, so that its next message would be discarded.
pub(super) fn is_outvoted(slot: &Slot, slots: &[Slot], network: &Network) -> bool {
    let track = &slot.track;
    let is_discarded = |it: Transition<'_>| {
        let to = it.edge.action.peer;
        slots[to.index()].track.progress.received.get(track.role) > track.progress.sent.get(to)
    };
    slot.role.is_none() && awaits_signal(track, network) && answers(track, network).all(is_discarded)
}

/// Closes the question of each outvoted member to which a peer has already sent the next message. Returns whether there were any.
///
/// Otherwise a member's answer to the next question would be discarded in place of the missing one.
pub(super) fn skip_outvoted(slots: &mut [Slot], network: &Network, context: &mut Context) -> bool {
    let mut any = false;
    for at in 0..slots.len() {
        let track = &slots[at].track;
        if context.stop.is_some() || track.recorded().is_some() || !is_outvoted(&slots[at], slots, network) {
            continue;
        }
        let has_sent_more =
            |peer: &Slot| peer.track.progress.sent.get(track.role) > track.progress.received.get(peer.track.role);
        let Some(answer) = answers(track, network).next().filter(|_| slots.iter().any(has_sent_more)) else { continue };
        // Signals are numbered from 1.
        let (role, label, time) = (track.role, answer.edge.action.label.clone(), track.progress.now);
        let placeholder = Signal { number: 0, role, label, payload: Payload::default(), time, question: None };
        perform(&mut slots[at].track, network, context, &placeholder);
        any = true;
    }
    any
}

/// The oldest buffered signal that the protocol allows now.
pub(super) fn next_answer<'a>(track: &Track, network: &Network, context: &'a Context) -> Option<&'a Signal> {
    let mut own = context.signals.iter().filter(|signal| {
        signal.role == track.role && signal.question.is_none_or(|number| number == context.question_number(track))
    });
    own.find(|signal| answers(track, network).any(|it| it.edge.action.label == signal.label))
}

/// Sends a signal's message. One signal performs all sends of a multicast.
fn send(track: &mut Track, network: &Network, context: &mut Context, signal: &Signal) {
    track.advance_clock(signal.time);
    let fitting = track.progress.cursor.answers_with(track.machine(network), &signal.label);
    let copies = fitting.len();
    for transition in fitting {
        context.send(track, network, transition, signal.payload.clone(), copies);
    }
}

fn replay(track: &mut Track, network: &Network, context: &mut Context, event: &Event) -> Option<()> {
    match event {
        Event::Received { from, .. } => {
            drop(context.receive(track, network, context.receivable(track, network, *from)?));
        }
        Event::Signal(signal) => send(track, network, context, signal),
        Event::Taken(taken) => branches::perform(track, network, context, taken),
        _ => return None,
    }
    track.pass(None);
    Some(())
}

fn receive(track: &mut Track, network: &Network, context: &mut Context) -> Option<()> {
    let transitions = track.progress.cursor.transitions(track.machine(network));
    let arrived = transitions.filter_map(|it| context.productive_receive(track, network, it.edge.action.peer));
    let transition = arrived.min_by_key(|it| track.progress.crashed.contains(&it.edge.action.peer))?;
    let from = transition.edge.action.peer;
    let (message, ..) = context.receive(track, network, transition);
    context.record(track, Event::Received { from, more: false });
    context.reporter.mark_choice();
    let mut answers: Vec<String> = answers(track, network).map(|it| it.edge.action.label.clone()).collect();
    answers.dedup();
    if !answers.is_empty() {
        // A client sees a question only once it and the events that caused it are durable, so only a rollback can withdraw it.
        let payload = if message.payload.size() > MAX_QUESTION_BYTES { Payload::default() } else { message.payload };
        let question =
            Question { number: context.question_number(track), from, label: message.label, payload, answers };
        context.reporter.push_now(Record::Question { role: track.role, question: Box::new(question) });
    }
    Some(())
}

fn signal(track: &mut Track, network: &Network, context: &mut Context) -> Option<()> {
    let signal = next_answer(track, network, context)?.clone();
    context.signals.retain(|other| other.number != signal.number);
    perform(track, network, context, &signal);
    Some(())
}

fn perform(track: &mut Track, network: &Network, context: &mut Context, signal: &Signal) {
    let event = Event::Signal(Box::new(signal.clone()));
    context.reporter.push_now(Record::Event { role: track.role, event: event.clone() });
    context.reporter.mark_choice();
    send(track, network, context, signal);
    track.pass(Some(event));
}
