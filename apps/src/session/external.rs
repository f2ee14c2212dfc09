//! Plays an external role: it receives whatever is sent to it, and sends what clients signal.

use std::sync::Arc;

use rekindle_protocol::image::{Direction, Edge, RoleId};
use rekindle_statemachine::apps::journal::{Event, Question, Record, Signal};
use rekindle_statemachine::apps::payload::Payload;

use super::context::Context;
use super::track::Track;

/// A larger payload is left out of a question.
const QUESTION_BYTES: usize = 64 << 10;

/// Takes the role as far as it can go.
pub(super) fn advance(track: &mut Track, context: &mut Context) {
    let spec = Arc::clone(&context.spec);
    loop {
        let edges = track.edges(&spec.image);
        let moved = match track.recorded().cloned() {
            Some(event) => replay(track, context, edges, &event),
            None if context.stop.is_some() => None,
            None => receive(track, context, edges).or_else(|| signal(track, context, edges)),
        };
        if moved.is_none() {
            return;
        }
    }
}

/// Whether a client could let the role continue.
pub(super) fn awaits_signal(track: &Track, context: &Context) -> bool {
    track.edges(&context.spec.image).iter().any(is_send)
}

fn is_send(edge: &Edge) -> bool {
    edge.action.direction == Direction::Send
}

fn edge_for<'a>(edges: &'a [Edge], signal: &Signal) -> Option<&'a Edge> {
    edges.iter().find(|edge| is_send(edge) && edge.action.label == signal.label)
}

fn replay(track: &mut Track, context: &mut Context, edges: &[Edge], event: &Event) -> Option<()> {
    match event {
        Event::Received { from } => drop(context.receive(track, context.receivable(track, edges, *from)?)),
        Event::Signal(signal) => {
            track.advance_clock(signal.time);
            context.send(track, edge_for(edges, signal)?, signal.payload.clone());
        }
        _ => return None,
    }
    track.pass(None);
    Some(())
}

fn receive(track: &mut Track, context: &mut Context, edges: &[Edge]) -> Option<()> {
    let edge = edges.iter().find_map(|edge| context.receivable(track, edges, edge.action.peer))?;
    let from: RoleId = edge.action.peer;
    let (message, _) = context.receive(track, edge)?;
    context.record(track, Event::Received { from });
    context.reporter.mark_choice();
    let next = track.edges(&context.spec.image).iter().filter(|edge| is_send(edge));
    let answers: Vec<String> = next.map(|edge| edge.action.label.clone()).collect();
    if !answers.is_empty() {
        // A client sees a question only once it is durable with its causes, so no recovery can change it afterwards.
        let payload = if message.payload.size() > QUESTION_BYTES { Payload::default() } else { message.payload };
        let question = Question { number: track.progress.received.sum(), from, label: message.label, payload, answers };
        context.reporter.push_now(Record::Question { role: track.role, question: Box::new(question) });
    }
    Some(())
}

fn signal(track: &mut Track, context: &mut Context, edges: &[Edge]) -> Option<()> {
    let own = context.signals.iter().enumerate().filter(|(_, signal)| signal.role == track.role);
    let (at, edge) = own.into_iter().find_map(|(at, signal)| Some((at, edge_for(edges, signal)?)))?;
    let signal = context.signals.remove(at);
    track.advance_clock(signal.time);
    let payload = signal.payload.clone();
    context.record(track, Event::Signal(Box::new(signal)));
    context.reporter.mark_choice();
    context.reporter.flush();
    context.send(track, edge, payload);
    Some(())
}
