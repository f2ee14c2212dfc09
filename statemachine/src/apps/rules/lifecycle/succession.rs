//! A start-or-signal that reuses a finished id never gets lost in a return: it then counts as having come just after it.
//!
//! The finished session moves to the id `ID@GENERATION`, so that clients can still read its outputs and replies. The oldest signal starts
//! the next session and is not passed on again, so a workflow that ignores its signals runs once for each.

use super::scheduling::{finish, finish_as};
use super::starting;
use crate::apps::model::session::with_suffix;
use crate::apps::model::{Delivery, Payload, Signal, Start, Status};
use crate::apps::rules::context::ApplyContext;
use crate::encoding::bytes;
use crate::ids::Generation;

/// Finishes a session whose roles have ended. The entry must start no other session.
pub(crate) fn finish_and_continue(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    (status, reason): (Status, String),
    result: Option<Payload>,
) {
    let Some((start, signals)) = next_start(context, generation) else {
        return finish(context, generation, status, reason, result);
    };
    let now = context.now;
    drop(context.change(generation, |session, _, _| {
        session.signals.buffered.retain(|it| signals.binary_search_by_key(&it.number, |passed| passed.number).is_err());
        let text = format!("the next session `{}` gets the {} unread signals", start.id, signals.len());
        session.log_line(signals[0].role, "info", text, now);
    }));
    finish_as(context, (generation, Some(with_suffix(&start.id, generation))), status, reason, result);
    for Signal { label: name, payload, .. } in signals {
        let signal = Some(Box::new(Delivery { name, payload, ..Delivery::default() }));
        if let Err(refusal) = starting::repeat(context, &Start { signal, ..start.clone() }) {
            let text = format!("a signal that the previous session left is dropped: {refusal}");
            drop(context.change(Generation(context.entry), |next, spec, _| {
                next.log_line(spec.result_role_in(next.network(spec)), "warning", text, now);
            }));
        }
    }
}

/// `None` if no signal is left, or if the workflow can no longer start.
fn next_start(context: &ApplyContext<'_>, generation: Generation) -> Option<(Start, Vec<Signal>)> {
    let session = context.state.session(generation)?;
    let successor = session.signals.successor.as_ref()?;
    let signals = Some(successor.signals(&session.signals.buffered)).filter(|signals| !signals.is_empty())?;
    let mut start = Start { input: successor.input.clone(), ..bytes::decode(&successor.start).ok()? };
    // One start may lead to several sessions, which must not share idempotency keys.
    let seed = blake3::Hasher::new().update(&start.seed).update(&context.entry.to_be_bytes()).finalize();
    start.seed = seed.as_bytes().first_chunk().copied().unwrap_or_default();
    let (latest, spec) = context.state.resolve(&start.app).ok()?;
    let has_protocol = start.network.as_ref().map_or(spec.needs_sizes.is_empty(), |(revision, _)| *revision == latest);
    let is_free = context.state.find(&with_suffix(&start.id, generation)).is_none();
    (has_protocol && is_free).then_some((start, signals))
}
