//! Checks a role's send against its protocol, and writes the error for a forbidden send or for a replay that differs from its journal.

use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{Network, Transition, declared_name};

use crate::interactions::{Action, CallLog, Instance};
use crate::journal::{Mismatch, Track, Violation, describe};

/// Checks a send. Returns the transition with its number among those with that peer.
pub(super) fn transition<'n>(
    track: &Track,
    network: &'n Network,
    to: &str,
    label: &str,
) -> Result<(u16, Transition<'n>), Violation> {
    let fits =
        |(_, it): &(u16, Transition<'_>)| it.edge.action.direction == Direction::Send && it.edge.action.label == label;
    let allowed = |peer| (0..).zip(track.progress.cursor.transitions_with(track.machine(network), peer)).find(fits);
    network.role(to).and_then(allowed).ok_or_else(|| {
        let (label, to) = (excerpt(label, limits::NAME_BYTES), excerpt(to, limits::NAME_BYTES));
        let family = network.family(declared_name(&to)).filter(|_| network.role(&to).is_none());
        let reason = match family.map(|family| (&family.name, family.members.len())) {
            Some((name, size)) => format!("the members of that family are `{name}[1]` to `{name}[{size}]`"),
            None => format!("the protocol requires it to {}", track.expected(network)),
        };
        Violation::Protocol(format!("it sent `{label}` to `{to}`, but {reason}"))
    })
}

/// Describes how a replay differs from its next recorded event.
pub(super) fn divergence(track: &Track, instance: &Instance, calls: &CallLog, network: &Network) -> Violation {
    let steps = track.recorded().and_then(Event::outcome).zip(instance.steps.iter().next());
    let has_same_name = steps.is_some_and(|(recorded, step)| recorded.attempt.name == step.attempt.name);
    let before = match track.recorded() {
        Some(Event::Sent { to, edge, .. }) => {
            let mut transitions = track.progress.cursor.transitions_with(track.machine(network), *to);
            transitions.nth(usize::from(*edge)).map_or_default(|it| describe(network, it.edge))
        }
        Some(Event::Received { from, .. }) => format!("receive from `{}`", network.role_name(*from)),
        Some(Event::Step(outcome)) => {
            let recorded = calls.call(track.role, outcome.attempt.step());
            let shown = recorded.filter(|_| has_same_name).map_or("", |call| &call.shown);
            format!("run step `{}{shown}`", outcome.attempt.name)
        }
        Some(Event::Fired(timer)) if timer.outcome.is_some() => "call a child session".to_owned(),
        Some(Event::Fired(timer)) => format!("wait for the timer `{}`", timer.key),
        Some(Event::Withdrawn(wait)) => format!("begin and cancel the wait `{}`", wait.key),
        Some(Event::Output) => "emit an output".to_owned(),
        Some(Event::Signal(signal)) => format!("wait for the signal `{}`", signal.name()),
        Some(Event::Stopped(_) | Event::Cancelled | Event::Taken(_) | Event::Shown | Event::Elapsed(_)) | None => {
            "stop".to_owned()
        }
    };
    let instead = match (instance.actions.front(), instance.steps.iter().next()) {
        (Some(Action::Send { to, label, .. }), _) => format!("sends `{label}` to `{to}`"),
        (Some(Action::Output(_)), _) => "emits an output".to_owned(),
        (Some(_), _) => "returns".to_owned(),
        (None, Some(step)) if has_same_name => {
            format!("runs step `{}{}`", step.attempt.name, excerpt(&step.shown, limits::LABEL_BYTES))
        }
        (None, Some(step)) => format!("runs step `{}`", step.attempt.name),
        (None, None) if instance.sleeps.is_empty() => "receives".to_owned(),
        (None, None) => match instance.sleeps.iter().find_map(|sleep| sleep.listen.as_ref()) {
            Some(listen) => format!("waits for the signal `{}`", listen.listener.label()),
            None if instance.sleeps.iter().any(|it| it.is_child) => "calls another child session".to_owned(),
            None => "sleeps".to_owned(),
        },
    };
    let at = Some(format!("event {}", track.progress.position + 1));
    let what = format!("it has to {before}, but it {instead}");
    Violation::Divergence { at, what, mismatch: Some(Box::new(Mismatch { recorded: before, actual: instead })) }
}
