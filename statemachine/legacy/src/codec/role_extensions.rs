//! Encodes the fields of roles that snapshot format 7 stores after the sessions, so that sessions keep the encoding of earlier formats.

use std::num::NonZeroU64;

use rekindle_model::codec::extension::is_set;
use rekindle_model::encoding::bytes::DecodeError;
use rekindle_model::ids::SessionId;
use rekindle_protocol::image::RoleId;

use crate::deployments::Deployments;
use crate::questions::Questions;

/// The extensions that differ from the default.
pub fn extensions(deployments: &Deployments) -> Vec<(&SessionId, RoleId, &Questions, Option<NonZeroU64>)> {
    let roles = deployments.sessions.iter().flat_map(|(id, session)| {
        session.numbered_roles().map(move |(number, role)| (id, number, &role.questions, role.save_every))
    });
    roles.filter(|(.., questions, save_every)| is_set(*questions) || save_every.is_some()).collect()
}

/// Puts decoded extensions back into their roles.
pub fn attach(
    deployments: &mut Deployments,
    extensions: Vec<(SessionId, RoleId, Questions, Option<NonZeroU64>)>,
) -> Result<(), DecodeError> {
    for (id, number, questions, save_every) in extensions {
        let role = deployments.sessions.get_mut(&id).and_then(|session| session.to_mut().roles.get_mut(number.index()));
        let role = role.ok_or_else(|| DecodeError::Damaged(format!("session `{id}` has no role {}", number.0)))?;
        role.questions = questions;
        role.save_every = save_every;
    }
    Ok(())
}
