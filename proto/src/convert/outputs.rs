//! Reads the outputs of roles, and finds the agent to query for a role's published state.

use rekindle_protocol::image::{Image, RoleId};
use rekindle_statemachine::command::Rejection;
use rekindle_statemachine::ids::{AgentId, Generation};
use rekindle_statemachine::session::{Role, Session};

use super::request::unknown_role;
use crate::status::RequestError;
use crate::v1;

/// Maximum size of one reply, not counting its first output.
const MAX_REPLY_BYTES: usize = 1 << 20;

/// The session's outputs that follow those which the client already has.
pub fn outputs(
    session: &Session,
    image: &Image,
    request: &v1::ReadOutputsRequest,
) -> Result<v1::ReadOutputsReply, RequestError> {
    let (named, current) = (Generation(request.generation), session.generation);
    if named != current && named != Generation::UNNAMED {
        return Err(Rejection::StaleGeneration { session: session.id.clone(), current, named }.into());
    }
    for role in request.from.iter().map(|place| &place.role).chain([&request.role]).filter(|role| !role.is_empty()) {
        image.role(role).ok_or_else(|| unknown_role(image, role))?;
    }
    let mut outputs = Vec::new();
    let mut remaining = MAX_REPLY_BYTES;
    let wanted = |(id, _): &(RoleId, &Role)| request.role.is_empty() || image.role_name(*id) == request.role;
    for (id, role) in session.numbered_roles().filter(wanted) {
        let name = image.role_name(id);
        let after = request.from.iter().find(|place| place.role == name).map_or(0, |place| place.after);
        for (number, data) in role.outputs(after) {
            if remaining == 0 {
                break;
            }
            remaining = remaining.saturating_sub(data.len().max(1));
            let data = String::from_utf8_lossy(data).into_owned();
            outputs.push(v1::GivenOut { role: name.to_owned(), number, data });
        }
    }
    Ok(v1::ReadOutputsReply { generation: current.0, over: session.has_ended(), outputs })
}

/// The agent that runs a role, and that can be queried for the role's published state.
pub fn runner(session: &Session, image: &Image, role: &str) -> Result<(AgentId, RoleId, Generation), RequestError> {
    let id = image.role(role).ok_or_else(|| unknown_role(image, role))?;
    if session.has_ended() {
        return Err(Rejection::SessionEnded(session.id.clone()).into());
    }
    let agent = session.role(id).and_then(|role| role.agent.clone());
    let agent = agent.ok_or_else(|| RequestError::Unfit {
        reason: "NO_AGENT",
        message: format!("no agent runs role `{role}` now"),
    })?;
    Ok((agent, id, session.generation))
}
