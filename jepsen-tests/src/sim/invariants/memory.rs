//! Memory is bounded, however long a session runs: of events and messages an agent remembers about what one round takes, and so
//! does the replicated state. Whoever saves at borders is never told that everything is kept.

use rekindle_session::RoleNow;
use rekindle_statemachine::events::SessionEventKind;
use rekindle_statemachine::session::Session;

use super::broken;

/// Of a session whose roles save their states together: events of one role. One without state says at least every 16,384 events
/// how far it got, and what the others did meanwhile is remembered, too.
const EVENTS: usize = 40_000;
/// The same in bytes of messages.
const BYTES: usize = 4 << 20;

/// Bytes of a session in the replicated state, written as JSON.
const SESSION: usize = 2 << 20;

/// Of an agent.
pub(crate) fn check(roles: &[RoleNow]) {
    if let Some(role) = roles.iter().find(|role| role.remembered > EVENTS || role.kept_bytes > BYTES) {
        let RoleNow { role, remembered, kept_bytes, position, .. } = role;
        broken(
            "memory",
            format!("{role:?} has completed {position} events; retained: {remembered} events, {kept_bytes} bytes"),
        );
    }
}

/// Of the replicated state. Gives the bytes of the session.
pub(crate) fn check_state(session: &Session) -> usize {
    let bytes = serde_json::to_vec(session).map_or(usize::MAX, |json| json.len());
    if bytes > SESSION {
        let known: Vec<u64> = session.roles.iter().map(|role| role.known() - role.stable()).collect();
        broken(
            "memory",
            format!("the state of the session takes {bytes} bytes; events since the stable line: {known:?}"),
        );
    }
    bytes
}

/// After each entry.
pub(crate) fn check_warnings(session: &Session) {
    if let Some(SessionEventKind::StandsStill { because }) = session.events.back().map(|event| &event.kind) {
        broken(
            "memory",
            format!("all roles checkpoint at borders, but the stable line is reported as stalled: {because:?}"),
        );
    }
}
