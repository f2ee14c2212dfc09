//! The fields of roles that format 7 stores after the sessions, so that sessions keep the encoding of earlier formats.

use rekindle_protocol::image::RoleId;

use crate::bytes::DecodeError;
use crate::deployment::session::RoleExtension;
use crate::ids::SessionId;
use crate::state::State;

/// The extensions that differ from the default.
pub(super) fn of_roles(state: &State) -> Vec<(&SessionId, RoleId, &RoleExtension)> {
    let default = RoleExtension::default();
    let roles = state
        .sessions
        .iter()
        .flat_map(|(id, session)| session.numbered_roles().map(move |(number, role)| (id, number, &role.extension)));
    roles.filter(|(_, _, extension)| **extension != default).collect()
}

/// Puts decoded extensions back into their roles.
pub(super) fn attach(
    mut state: State,
    extensions: Vec<(SessionId, RoleId, RoleExtension)>,
) -> Result<State, DecodeError> {
    for (id, number, extension) in extensions {
        let role = state.sessions.get_mut(&id).and_then(|session| session.to_mut().roles.get_mut(number.index()));
        role.ok_or_else(|| DecodeError::Damaged(format!("session `{id}` has no role {}", number.0)))?.extension =
            extension;
    }
    Ok(state)
}
