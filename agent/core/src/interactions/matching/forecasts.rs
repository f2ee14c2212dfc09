//! Sends the outcomes of recorded steps to a replaying worker before it asks for them, so that a replay needs no round trip for each step.
//! Such a batch is a *forecast*.
//!
//! A forecast decides nothing: it holds the answers that the matcher gives to requests which equal their records. The worker still sends
//! each request, and the matcher judges it before any later frame.

use std::ops::Range;

use bytes::BytesMut;
use rekindle_model::journal::{Event, StepOutcome, Verdict};
use rekindle_model::values::blobs::REFERENCE;
use rekindle_wire::frames::ToWorker;
use rekindle_wire::matching::Foreseen;

use crate::interactions::{Instance, StepTag};
use crate::journal::{Ticket, Track, Violation};

/// A forecast has this many steps, plus twice as many as were used of the last one. So a replay that differs wastes little.
const MIN_STEPS: usize = 4;
/// The round trip after a forecast lets the worker's other instances run.
const MAX_STEPS: usize = 128;
const MAX_BYTES: usize = 128 << 10;

/// An instance's latest forecast.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The positions of the outcomes that the instance may still use.
    positions: Range<u64>,
    used: usize,
}

/// Forecasts the steps after the current event, which answers the request `after`.
pub(crate) fn send(track: &Track, instance: &mut Instance, after: u64, ticket: Ticket) {
    let last = std::mem::take(&mut instance.forecast);
    if instance.pending() > 0 {
        return;
    }
    let first = track.progress.position + 1;
    let (mut steps, mut body, mut bytes, mut now) = (Vec::new(), BytesMut::new(), 0, track.progress.now);
    let mut predict = instance.matcher.predictor();
    for outcome in outcomes_from(track, first).take((MIN_STEPS + 2 * last.used).min(MAX_STEPS)) {
        let StepOutcome { attempt, value, order, time, .. } = outcome;
        let Some(signature) = predict(attempt.step()).filter(|_| is_plain(outcome)) else { break };
        bytes += attempt.key.len() + signature.bytes() + value.size();
        if bytes > MAX_BYTES {
            break;
        }
        now = now.max(*time);
        body.extend_from_slice(&value.data);
        steps.push(Foreseen {
            key: attempt.step().to_owned(),
            version: signature.version.clone(),
            arguments: signature.arguments.clone(),
            code: signature.code,
            order: *order,
            content_type: value.content_type.clone(),
            now: now.0,
            length: value.data.len(),
        });
    }
    if !steps.is_empty() {
        instance.forecast.positions = first..first + steps.len() as u64;
        instance.outbox.write_after(ticket, ToWorker::Forecast { after, steps }, body.freeze());
    }
}

/// The consecutive outcomes from a position on, except the last. What follows that one, such as a cancellation, must precede the next request.
fn outcomes_from(track: &Track, position: u64) -> impl Iterator<Item = &StepOutcome> {
    let consecutive = || {
        let events = track.numbered_from(position).zip(position..);
        events.map_while(|((at, event), expected)| event.outcome().filter(|_| at == expected))
    };
    consecutive().zip(consecutive().skip(1)).map(|(outcome, _)| outcome)
}

fn is_plain(outcome: &StepOutcome) -> bool {
    outcome.verdict == Verdict::Ok && outcome.attempt.number == 1 && !outcome.value.content_type.starts_with(REFERENCE)
}

/// Passes the outcome that the role has taken from its forecast. Fails unless the matcher has given the request that very record.
pub(crate) fn verify(track: &mut Track, instance: &mut Instance, request: u64) -> Result<(), Violation> {
    let step = instance.steps.find(StepTag::Request(request)).map(|at| instance.steps.remove(at));
    let is_next = instance.forecast.positions.next() == Some(track.progress.position);
    match step.zip(track.recorded().and_then(Event::outcome)) {
        Some((step, outcome)) if is_next && step.assigned.is_none() && step.attempt.key == outcome.attempt.key => {
            let time = outcome.time;
            track.advance_clock(time);
            track.pass(None);
            instance.forecast.used += 1;
            Ok(())
        }
        _ => Err(Violation::Frame(
            "its worker has given a step an outcome from a forecast that does not belong to it".to_owned(),
        )),
    }
}
