//! Starts the next session under an id if a start with a signal and `reuse="finished"` arrived just before the last one
//! returned, so that the signal is not lost.
//!
//! The finished session moves to the id `ID@GENERATION`, so that clients can still read its outputs and replies. The oldest signal starts
//! the next session and is not passed on again, so a workflow that ignores its signals runs once for each.

use std::sync::Arc;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Start;
use rekindle_model::encoding::bytes;
use rekindle_model::ids::Generation;
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::journal::Signal;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::{Session, with_suffix};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::network::Network;

use super::scheduling::{finish, finish_as};
use super::starting::{self, Target};
use crate::rules::context::ApplyContext;
use crate::rules::signals::is_for_code;

/// Finishes a session whose roles have ended. The entry must start no other session.
pub(crate) fn finish_and_continue(
    context: &mut ApplyContext<'_>,
    generation: Generation,
    (status, reason): (Status, String),
    result: Option<Payload>,
) {
    let Some((start, target, signals)) = next_start(context, generation) else {
        return finish(context, generation, status, reason, result);
    };
    let now = context.now;
    let deliveries = context.change(generation, |session, spec, _| {
        session.signals.buffered.retain(|it| signals.binary_search_by_key(&it.number, |passed| passed.number).is_err());
        let text = format!("the next session `{}` gets the {} unread signals", start.id, signals.len());
        session.log_line(signals[0].role, "info", text, now);
        let delivery = |Signal { role, label: name, payload, .. }| {
            let role = session.network(spec).role_name(role).to_owned();
            Delivery { role, name, payload, ..Delivery::default() }
        };
        signals.into_iter().map(delivery).collect::<Vec<_>>()
    });
    let mut former = with_suffix(&start.id, generation);
    while context.state.find(&former).is_some() {
        former = with_suffix(&former, generation);
    }
    finish_as(context, (generation, Some(former)), (status, reason), result, |context| {
        pass_on(context, &start, &target, deliveries.unwrap_or_default());
    });
}

fn pass_on(context: &mut ApplyContext<'_>, start: &Start, target: &Target, signals: Vec<Delivery>) {
    let now = context.now;
    for signal in signals {
        let signal = Some(Box::new(signal));
        if let Err(refusal) = starting::repeat(context, &Start { signal, ..start.clone() }, target) {
            let text = format!("a signal that the previous session left is dropped: {refusal}");
            drop(context.change(Generation(context.entry), |next, spec, _| {
                next.log_line(spec.result_role_in(next.network(spec)), "warning", text, now);
            }));
        }
    }
}

/// `None` if no signal is left. The next session runs the latest revision if that can take the signals, or else this session's.
fn next_start(context: &ApplyContext<'_>, generation: Generation) -> Option<(Start, Target, Vec<Signal>)> {
    let session = context.loaded(generation)?;
    let successor = session.signals.successor.as_ref()?;
    let signals = Some(successor.signals(&session.signals.buffered)).filter(|signals| !signals.is_empty())?;
    let mut start = Start { input: successor.input.clone(), ..bytes::decode(&successor.start).ok()? };
    // One start may lead to several sessions, which must not share idempotency keys.
    let seed = blake3::Hasher::new().update(&start.seed).update(&context.entry.to_be_bytes()).finalize();
    start.seed = seed.as_bytes().first_chunk().copied().unwrap_or_default();
    let target = latest_for(context, session, &start, &signals).unwrap_or_else(|| {
        let spec = context.state.spec_of(session);
        // A session that has moved may have patches off, and a new one has them on.
        let takes_patches = |own: &Network| {
            context.level.has(Feature::Moves)
                && own.sizes() == spec.network.sizes()
                && signals.iter().all(|signal| spec.network.role(own.role_name(signal.role)).is_some())
        };
        let network = session.network.as_ref().map(|own| if takes_patches(own) { &spec.network } else { own });
        start.network = network.map(|network| (session.revision, network.clone()));
        (session.revision, Arc::clone(spec))
    });
    Some((start, target, signals))
}

/// `None` if the workflow or a receiver is gone, or if the start's sizes were compiled for another revision.
fn latest_for(context: &ApplyContext<'_>, session: &Session, start: &Start, signals: &[Signal]) -> Option<Target> {
    let (latest, spec) = context.state.resolve_for(&start.app, start.pin.as_deref(), None).ok()?;
    let network = match &start.network {
        Some((revision, network)) => (*revision == latest).then_some(network)?,
        None => spec.needs_sizes.is_empty().then_some(&spec.network)?,
    };
    let own = context.state.spec_of(session);
    let before = session.network(own);
    let has_receiver = |signal: &Signal| {
        let was_for_code =
            before.roles.get(signal.role.index()).is_some_and(|role| is_for_code(own, role, &signal.label));
        let role = network.role(before.role_name(signal.role));
        role.is_some_and(|role| is_for_code(spec, &network.roles[role.index()], &signal.label) == was_for_code)
    };
    signals.iter().all(has_receiver).then(|| (latest, Arc::clone(spec)))
}
