//! What follows from the failure of a role's instance: a restart, a branch of the protocol, or a pause.

use rekindle_statemachine::apps::journal::Release;
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::truncated;

use super::context::Context;
use super::role::{Life, NEVER};
use super::runner::Violation;
use super::slot::Slot;
use super::{branches, dependencies};
use crate::frames::{Restart, RestartKind};

#[derive(Debug)]
pub(crate) enum Failure {
    Exception {
        error: String,
        traceback: String,
    },
    Violation(Violation),
    /// Its process died. It is `charged` if no other instance can be the cause.
    Process {
        cause: String,
        charged: bool,
    },
}

impl Failure {
    fn kind(&self) -> RestartKind {
        match self {
            Failure::Exception { .. } => RestartKind::Exception,
            Failure::Violation(_) => RestartKind::Violation,
            Failure::Process { .. } => RestartKind::Crash,
        }
    }
}

/// Returns why the session has to pause, if it has.
pub(super) fn handle(slot: &mut Slot, context: &mut Context, failure: Failure) -> Option<Release> {
    let role = slot.role.as_mut().filter(|role| role.life == Life::Running)?;
    let (network, track, id, now) = (&context.network.clone(), &slot.track, slot.track.role, context.now);
    let (name, is_running) = (network.role_name(id), context.stop.is_none());
    if track.was_ended() && is_running {
        role.restart_at(NEVER);
        return None;
    }
    let (error, cause, charged, allowed) = match &failure {
        Failure::Exception { error, .. } => (error.clone(), format!("role `{name}` raised {error}"), true, u32::MAX),
        Failure::Process { cause, charged } => {
            (format!("the worker {cause}"), format!("the worker of role `{name}` {cause}"), *charged, u32::MAX)
        }
        // The same code does the same again, so one more try is enough.
        Failure::Violation(what) => (what.clone(), format!("role `{name}` was stopped: {what}"), true, 1),
    };
    let kind = failure.kind();
    let retry = matches!(failure, Failure::Exception { .. }).then_some(id);
    let text = match failure {
        Failure::Exception { traceback, .. } if !traceback.is_empty() => tail(&traceback),
        _ => truncated(cause.clone()),
    };
    context.log(id, "error", text);
    if let Some(provider) = role.instance.exposure.outage.filter(|_| kind != RestartKind::Violation) {
        dependencies::excuse((id, role), provider, &cause, context);
        return None;
    }
    let failures = role.count_failure(track, charged, now);
    role.restart = Some(Restart::new(kind, &cause));

    let on_failure = branches::on_failure(track, network, context);
    let mut cause = cause;
    if track.machine(network).may_crash && is_running && track.recorded().is_none() {
        role.restart_at(NEVER);
        branches::put_down(slot, context);
        cause += "; it stays down, and its peers take their `crash` branches";
    } else if let Some((branch, _)) = on_failure.filter(|(_, count)| failures >= *count)
        && branches::give_up(slot, network, context, branch, (&truncated(error), failures))
    {
        if let Some(role) = slot.role.as_mut().filter(|_| slot.track.was_ended()) {
            role.restart_at(NEVER);
        }
        cause += "; the runtime took its `on failure` branch";
    } else if failures > allowed.min(context.spec.max_restarts) && on_failure.is_none_or(|(_, count)| failures >= count)
    {
        let handling = context.last_message(&slot.track).map(|(from, number, message)| {
            format!("; its last message was `{}`, number {number} from `{}`", message.label, network.role_name(from))
        });
        let reason = format!("{cause} (failure {failures} at the same place){}", handling.unwrap_or_default());
        return Some(Release::Paused { reason: truncated(reason), retry });
    }
    context.report_recovery(id, cause);
    None
}

/// The end of a traceback is its informative part.
fn tail(text: &str) -> String {
    text[text.ceil_char_boundary(text.len().saturating_sub(limits::TEXT_BYTES))..].to_owned()
}
