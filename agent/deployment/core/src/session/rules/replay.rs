//! Checks the lines of a replaying worker against its role's recorded events.

use std::sync::Arc;
use std::time::Instant;

use rekindle_protocol::image::{Direction, Edge, RoleId};
use rekindle_statemachine::command::FailureCause;
use rekindle_wire::json_lines::{AgentLine, WorkerLine};
use serde_json::value::RawValue;

use super::{Halt, Scope, reports};
use crate::channel::digest::ReplayMatch;
use crate::channel::message::Message;
use crate::role::{Role, Wait};

/// Compares a send with the recorded one. It is not sent again.
pub(super) fn send(scope: &mut Scope, to: &str, label: &str, payload: &RawValue, now: Instant) -> Result<(), Halt> {
    let Some((edge, index)) = recorded(scope.role) else { return Ok(()) };
    let action = &edge.action;
    if action.direction != Direction::Send || scope.config.image.role_name(action.peer) != to || action.label != label {
        return Err(difference(scope, &edge, &format!("{to}!{label}")));
    }
    let compared = scope.role.digests.get(&action.peer).map(|digests| digests.compare(index, payload));
    if let Some(ReplayMatch::Differs(place)) = compared {
        return Err(difference(scope, &edge, &format!("{to}!{label} with a different payload than before: {place}")));
    }
    advance(scope, &edge, now);
    Ok(())
}

/// Delivers the recorded message again. If the disk that held it is lost, its sender sends it again.
pub(super) fn receive(scope: &mut Scope, from: Option<String>, now: Instant) -> Result<(), Halt> {
    let Some((edge, index)) = recorded(scope.role) else { return Ok(()) };
    let (sender, name) = (edge.action.peer, scope.config.image.role_name(edge.action.peer));
    if edge.action.direction != Direction::Receive || from.as_ref().is_some_and(|from| from != name) {
        return Err(difference(scope, &edge, &receive_text(from.as_deref())));
    }
    let inbox = scope.role.inboxes.get(&sender);
    let Some(message) = inbox.and_then(|inbox| inbox.kept(index)).map(Arc::clone) else {
        if inbox.is_some_and(|inbox| inbox.held() < index) {
            return Err(Halt::Later(Wait::Message, WorkerLine::Receive { from }));
        }
        let message = format!("cannot be replayed: message {index} from {name} is not retained on this agent");
        return Err(Halt::Fail(FailureCause::CannotRun { message }));
    };
    hand_over(scope, sender, &message);
    advance(scope, &edge, now);
    Ok(())
}

/// Answers the worker's `receive`.
pub(super) fn hand_over(scope: &mut Scope, sender: RoleId, message: &Message) {
    let from = scope.config.image.role_name(sender);
    scope.write(AgentLine::Message { from, label: &message.label, payload: &message.payload }.to_bytes());
}

/// A `receive` line in an error message.
pub(super) fn receive_text(from: Option<&str>) -> String {
    from.map_or_else(|| "receive".to_owned(), |from| format!("receive from {from}"))
}

fn recorded(role: &Role) -> Option<(Edge, u64)> {
    let next = role.replay.as_ref()?.next(&role.monitor)?;
    Some((next.edge.clone(), next.index))
}

fn advance(scope: &mut Scope, edge: &Edge, now: Instant) {
    let role = &mut *scope.role;
    role.idle_since = now;
    let Some(replay) = role.replay.as_mut() else { return };
    replay.advance(edge);
    if replay.next(&role.monitor).is_none() {
        role.replay = None;
        role.reached = true;
        reports::acknowledge(scope);
    }
}

fn difference(Scope { config, role, .. }: &Scope, edge: &Edge, got: &str) -> Halt {
    let expected = vec![format!("{} as before", config.image.event_text(&edge.action))];
    Halt::Fail(role.monitor.violation_of(role.state(), expected, got))
}
