//! Encodes parts of the deployment-file sessions that releases up to 0.8.0 stored: quoted reasons, and the fields of roles that format 7
//! stores after the sessions, so that sessions keep the encoding of earlier formats.

use std::num::NonZeroU64;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer};

use crate::codec::extension::is_set;
use crate::deployment::questions::Questions;
use crate::deployment::reasons::StopReason;
use crate::encoding::bytes::DecodeError;
use crate::ids::SessionId;
use crate::machine::state::State;
use crate::reply::Quoted;

impl<'de> Deserialize<'de> for Quoted {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Quoted::from(&StopReason::deserialize(from)?))
    }
}

/// The extensions that differ from the default.
pub(super) fn extensions(state: &State) -> Vec<(&SessionId, RoleId, &Questions, Option<NonZeroU64>)> {
    let roles = state.sessions.iter().flat_map(|(id, session)| {
        session.numbered_roles().map(move |(number, role)| (id, number, &role.questions, role.save_every))
    });
    roles.filter(|(.., questions, save_every)| is_set(*questions) || save_every.is_some()).collect()
}

/// Puts decoded extensions back into their roles.
pub(super) fn attach(
    mut state: State,
    extensions: Vec<(SessionId, RoleId, Questions, Option<NonZeroU64>)>,
) -> Result<State, DecodeError> {
    for (id, number, questions, save_every) in extensions {
        let role = state.sessions.get_mut(&id).and_then(|session| session.to_mut().roles.get_mut(number.index()));
        let role = role.ok_or_else(|| DecodeError::Damaged(format!("session `{id}` has no role {}", number.0)))?;
        role.questions = questions;
        role.save_every = save_every;
    }
    Ok(state)
}
