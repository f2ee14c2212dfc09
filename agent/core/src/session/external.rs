//! Plays an external role: it receives whatever is sent to it, and sends what clients signal.

use rekindle_model::journal::{Event, Question, Signal};
use rekindle_model::report::Record;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::network::Network;

use crate::channels::Channels;
use crate::interactions::waits::dialogues::Turn;
use crate::journal::{Env, Reporter, Track, digest};
use crate::supervisor::{Slot, Stores, branches};

/// A larger payload is left out of a question.
const MAX_QUESTION_BYTES: usize = 64 << 10;

/// Advances the role until it is blocked.
pub(super) fn advance(slot: &mut Slot, env: &Env, stores: &mut Stores) {
    loop {
        branches::advance(slot, env, stores);
        let track = &mut slot.track;
        let moved = match track.recorded().cloned() {
            Some(event) => replay(track, env, &mut stores.reporter, &mut stores.channels, &event),
            None if env.stop.is_some() || track.progress.down => None,
            None => receive(track, &env.network, stores).or_else(|| signal(track, env, stores)),
        };
        if moved.is_none() {
            return;
        }
    }
}

/// Whether a client could let the role continue.
pub(super) fn awaits_signal(track: &Track, network: &Network) -> bool {
    track.answers(network).next().is_some()
}

/// Closes the question of each outvoted member to which a peer has already sent the next message. Returns whether there were any.
///
/// Otherwise a member's answer to the next question would be discarded in place of the missing one.
pub(super) fn skip_outvoted(slots: &mut [Slot], env: &Env, reporter: &mut Reporter, channels: &mut Channels) -> bool {
    let mut any = false;
    for at in 0..slots.len() {
        let track = &slots[at].track;
        if env.stop.is_some() || track.recorded().is_some() || !slots[at].is_outvoted(slots, &env.network) {
            continue;
        }
        let has_sent_more =
            |peer: &Slot| peer.track.progress.sent.get(track.role) > track.progress.received.get(peer.track.role);
        let Some(answer) = track.answers(&env.network).next().filter(|_| slots.iter().any(has_sent_more)) else {
            continue;
        };
        // Signals are numbered from 1.
        let (role, label, time) = (track.role, answer.edge.action.label.clone(), track.progress.now);
        let placeholder = Signal { number: 0, role, label, payload: Payload::default(), time, question: None };
        perform(&mut slots[at].track, env, reporter, channels, &placeholder);
        any = true;
    }
    any
}

/// Sends a signal's message. One signal performs all sends of a multicast.
fn send(track: &mut Track, env: &Env, reporter: &mut Reporter, channels: &mut Channels, signal: &Signal) {
    track.advance_clock(signal.time);
    let fitting = track.progress.cursor.answers_with(track.machine(&env.network), &signal.label);
    let copies = fitting.len();
    for transition in fitting {
        channels.send(track, transition, signal.payload.clone(), copies, env, reporter);
    }
}

fn replay(track: &mut Track, env: &Env, reporter: &mut Reporter, channels: &mut Channels, event: &Event) -> Option<()> {
    match event {
        Event::Received { from, .. } => {
            drop(channels.receive(track, &env.network, channels.receivable(track, &env.network, *from)?));
        }
        Event::Signal(signal) => send(track, env, reporter, channels, signal),
        Event::Taken(taken) => branches::perform(track, env, reporter, channels, taken),
        _ => return None,
    }
    track.pass(None);
    Some(())
}

fn receive(track: &mut Track, network: &Network, stores: &mut Stores) -> Option<()> {
    let transitions = track.progress.cursor.transitions(track.machine(network));
    let arrived = transitions.filter_map(|it| stores.channels.productive_receive(track, network, it.edge.action.peer));
    let transition = arrived.min_by_key(|it| track.progress.crashed.contains(&it.edge.action.peer))?;
    let from = transition.edge.action.peer;
    let (message, ..) = stores.channels.receive(track, network, transition);
    if stores.calls.has_keyed_steps(from) {
        stores.inbox.dialogues.note(track, Turn::Message(from, message.label.clone(), digest(&message.payload)));
    } else {
        stores.inbox.dialogues.forget(track.role);
    }
    stores.reporter.record(track, Event::Received { from, more: false });
    stores.reporter.mark_choice();
    let mut answers: Vec<String> = track.answers(network).map(|it| it.edge.action.label.clone()).collect();
    answers.dedup();
    if !answers.is_empty() || stores.calls.state.has_imported_answers(track.role) {
        // A client sees a question only once it and the events that caused it are durable, so only a rollback can withdraw it.
        let payload = if message.payload.size() > MAX_QUESTION_BYTES { Payload::default() } else { message.payload };
        let question =
            Question { number: stores.calls.question_number(track), from, label: message.label, payload, answers };
        stores.reporter.push_now(Record::Question { role: track.role, question: Box::new(question) });
    }
    Some(())
}

fn signal(track: &mut Track, env: &Env, stores: &mut Stores) -> Option<()> {
    let is_allowed = |signal: &&Signal| track.answers(&env.network).any(|it| it.edge.action.label == signal.label);
    let earlier = stores.inbox.dialogues.answer(track).filter(is_allowed);
    let buffered = || stores.inbox.next_answer(track, &env.network, &stores.calls);
    let signal = earlier.or_else(buffered).filter(|it| !stores.calls.holds_back(it))?.clone();
    stores.inbox.dialogues.note_answer(track, &signal);
    stores.inbox.signals.retain(|other| other.number != signal.number);
    perform(track, env, &mut stores.reporter, &mut stores.channels, &signal);
    Some(())
}

fn perform(track: &mut Track, env: &Env, reporter: &mut Reporter, channels: &mut Channels, signal: &Signal) {
    let event = Event::Signal(Box::new(signal.clone()));
    reporter.push_now(Record::Event { role: track.role, event: event.clone() });
    reporter.mark_choice();
    send(track, env, reporter, channels, signal);
    track.pass(Some(event));
}
