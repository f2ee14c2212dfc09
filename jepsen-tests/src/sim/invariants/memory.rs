//! Memory is bounded however long a session runs: an agent retains about one round of events and messages, and so does
//! the replicated state. If all roles checkpoint at borders, the stable line is never reported as stalled.

use rekindle_deployment_core::RoleStatus;
use rekindle_statemachine::events::SessionEventKind;
use rekindle_statemachine::session::Session;

use super::broken;

/// The most events that an agent may retain for one role, if the roles checkpoint together. A stateless role reports
/// its position at least every 16,384 events, and the other roles' events in that interval are retained too.
const MAX_EVENTS: usize = 40_000;
/// The most bytes of messages that an agent may retain for a role.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// The maximum size of a session in the replicated state, as JSON.
const MAX_SESSION_BYTES: usize = 2 << 20;

/// Checks an agent's memory.
pub(crate) fn check(roles: &[RoleStatus]) {
    if let Some(role) = roles.iter().find(|role| role.remembered > MAX_EVENTS || role.kept_bytes > MAX_MESSAGE_BYTES) {
        let RoleStatus { role, remembered, kept_bytes, position, .. } = role;
        broken(
            "memory",
            format!("{role:?} has completed {position} events; retained: {remembered} events, {kept_bytes} bytes"),
        );
    }
}

/// Checks the replicated state. Returns the size of the session in bytes.
pub(crate) fn check_state(session: &Session) -> usize {
    let bytes = serde_json::to_vec(session).map_or(usize::MAX, |json| json.len());
    if bytes > MAX_SESSION_BYTES {
        let known: Vec<u64> = session.roles.iter().map(|role| role.progress.known() - role.progress.stable()).collect();
        broken(
            "memory",
            format!("the state of the session takes {bytes} bytes; events since the stable line: {known:?}"),
        );
    }
    bytes
}

/// Checks that the stable line is not reported as stalled. Called after each log entry.
pub(crate) fn check_warnings(session: &Session) {
    if let Some(SessionEventKind::StableLineStalled { because }) = session.events.back().map(|event| &event.kind) {
        broken(
            "memory",
            format!("all roles checkpoint at borders, but the stable line is reported as stalled: {because:?}"),
        );
    }
}
