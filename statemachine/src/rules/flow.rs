//! Flow control: which queued session is admitted next, and which step may run under a limit.
//!
//! Keys, priorities and `permits` are stored in their sessions, and the queues are derived from those. A key without unfinished sessions
//! therefore costs nothing.
//!
//! Invariants
//! * each key has at most `max_concurrent_per_key` admitted sessions, counting terminated ones that may still run ([`remnants`]);
//! * queued sessions of one key and priority are admitted in the order of their starts.

pub(crate) mod deadlocks;
pub(crate) mod overrides;
pub(crate) mod permits;
pub(crate) mod remnants;

use rekindle_model::command::Start;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::flow::Debounce;
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::values::blobs::REFERENCE;

use super::context::ApplyContext;

fn check_key(key: &str) -> Result<(), Refusal> {
    if key.len() > limits::FLOW_KEY_BYTES || key.chars().any(char::is_control) {
        let (key, limit) = (excerpt(key, limits::NAME_BYTES), limits::FLOW_KEY_BYTES);
        return Err(Refusal::Invalid(format!(
            "`{key}` cannot be a key: use at most {limit} bytes without control characters"
        )));
    }
    Ok(())
}

pub(crate) fn check(start: &Start) -> Result<(), Refusal> {
    check_key(&start.flow.key)?;
    if start.debounce.is_some() && start.signal.is_some() {
        return Err(Refusal::Invalid("a start cannot have both `debounce` and `signal`".to_owned()));
    }
    // A blob belongs to one session id, and a debounced input may go to another.
    if start.debounce.is_some() && start.input.content_type == REFERENCE {
        let limit = limits::VALUE_BYTES;
        return Err(Refusal::Limit(format!("the input of a debounced start has at most {limit} bytes")));
    }
    Ok(())
}

/// Moves a session's key behind the other keys, after the session was admitted.
pub(crate) fn pass_turn(context: &mut ApplyContext<'_>, generation: Generation) -> Result<(), Refusal> {
    let session = context.state.session(generation).ok_or(Refusal::Stale)?;
    let next = context.index.admissions.successor(session, &context.state.spec_of(session).app);
    let entry = context.entry;
    next.map_or(Ok(()), |next| context.change_head(next, |next, _, _| next.flow.set_turn(entry)))
}

/// If a debounced session is still waiting for this id or key, gives it the input, labels, priority, timeout and trace of the new start.
pub(crate) fn debounce(context: &mut ApplyContext<'_>, start: &Start) -> Option<Reply> {
    let (Debounce { quiet_ms, scope }, now) = (start.debounce.as_ref()?, context.now);
    let ((_, spec), key) =
        (context.state.resolve_for(&start.app, start.pin.as_deref(), start.choice.as_deref()).ok()?, &start.flow.key);
    let is_open = |session: &&SessionHead| {
        session.is_debouncing()
            && session.lifecycle.not_before > now
            && session.id.0.starts_with(scope)
            && session.flow.key() == key
            && context.state.spec_of(session).name() == spec.name()
    };
    let session = match context.state.find(&start.id) {
        Some(session) => Some(session).filter(is_open),
        None if context.state.history.in_state(&start.id).is_some() => None,
        None => {
            context.index.admissions.bursts(&spec.app, key).filter_map(|it| context.state.session(it)).find(is_open)
        }
    }?;
    let replace = |session: &mut Session, spec: &RevisionSpec, _: &mut Vec<_>| {
        (session.past.input, session.labels) = (start.input.clone(), start.labels.clone());
        session.flow.set_priority(start.flow.priority);
        session.traces.join(start.trace.as_ref());
        // The app's name has both prefixes, so the longer one implies the other.
        if start.apps.len() > session.apps.len() {
            session.apps.clone_from(&start.apps);
        }
        session.lifecycle.not_before = EntryTime(now.0.saturating_add(start.delay_ms.max(*quiet_ms)));
        let timeout_ms = start.timeout_ms.or(spec.timeout_ms);
        session.lifecycle.deadline = timeout_ms.map(|ms| EntryTime(session.lifecycle.not_before.0.saturating_add(ms)));
        session.measure();
        Reply::Debounced { id: session.id.clone() }
    };
    context.change(session.generation, replace).ok()
}
