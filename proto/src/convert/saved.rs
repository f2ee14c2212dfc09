//! Converts a session's state at its stable line to and from a message, from which another session can start.

use std::collections::HashMap;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Image, RoleId, StateId};
use rekindle_statemachine::ids::StoreId;
use rekindle_statemachine::saved::{Blob, Content, SavedRole, SavedState, SavedStep};
use rekindle_statemachine::session::{Role, Session};

use super::request::unknown_role;
use crate::status::RequestError;
use crate::v1;

/// The session's state at its stable line, which no failure can roll back.
pub fn saved_session(session: &Session, image: &Image, cluster: Vec<u8>) -> v1::SavedSession {
    let named =
        |counts: &Counts| counts.iter().map(|(peer, count)| (image.role_name(peer).to_owned(), count)).collect();
    let role = |((name, SavedRole { base, state }), role): ((&String, SavedRole), &Role)| {
        let (checkpoint, blob) = match state {
            None => (None, None),
            // Agents accept only valid UTF-8 JSON from workers, so this conversion loses nothing.
            Some(SavedState::Inline(json)) => (Some(String::from_utf8_lossy(&json).into_owned()), None),
            Some(SavedState::Blob(blob)) => (None, Some(saved_blob(&blob))),
        };
        v1::SavedRole {
            role: name.clone(),
            position: base.position,
            state: base.state.map(|state| state.0),
            border: base.border,
            sent: named(&base.sent),
            received: named(&base.received),
            checkpoint,
            blob,
            steps: role.saved_steps().map(saved_step).collect(),
        }
    };
    v1::SavedSession {
        session: session.id.0.clone(),
        generation: session.generation.0,
        protocol_id: session.protocol.0.clone(),
        roles: image.roles.iter().zip(session.saved_roles()).zip(&session.roles).map(role).collect(),
        cluster,
    }
}

fn saved_step(SavedStep { key, result }: SavedStep) -> v1::SavedStep {
    v1::SavedStep { key, result: result.map(|json| String::from_utf8_lossy(&json).into_owned()) }
}

/// The steps of a saved session, in the order of the protocol's roles. Empty if no role has any.
pub fn saved_steps(saved: &v1::SavedSession, image: &Image) -> Vec<Vec<SavedStep>> {
    if saved.roles.iter().all(|role| role.steps.is_empty()) {
        return Vec::new();
    }
    let step =
        |step: &v1::SavedStep| SavedStep { key: step.key.clone(), result: step.result.clone().map(String::into_bytes) };
    let by_name: HashMap<&String, &[v1::SavedStep]> =
        saved.roles.iter().map(|role| (&role.role, &role.steps[..])).collect();
    image.roles.iter().map(|name| by_name.get(name).copied().unwrap_or_default().iter().map(step).collect()).collect()
}

fn saved_blob(blob: &Blob) -> v1::SavedBlob {
    let Blob { store, name, bytes, hash, content } = *blob;
    v1::SavedBlob {
        store: store.0,
        name: name.to_string(),
        bytes,
        hash: hash.to_vec(),
        is_file: content == Content::File,
    }
}

/// Decodes a blob reference.
pub fn blob(saved: &v1::SavedBlob) -> Result<Blob, RequestError> {
    let malformed = || RequestError::invalid("a blob has a name of three numbers, and a hash of 32 bytes");
    Ok(Blob {
        store: StoreId(saved.store),
        name: saved.name.parse().map_err(|()| malformed())?,
        bytes: saved.bytes,
        hash: saved.hash.as_slice().try_into().map_err(|_| malformed())?,
        content: if saved.is_file { Content::File } else { Content::Json },
    })
}

/// Decodes the roles of a saved session, in the protocol's order.
pub fn saved_roles(saved: &v1::SavedSession, image: &Image) -> Result<Vec<SavedRole>, RequestError> {
    let mut given: HashMap<&str, &v1::SavedRole> = HashMap::new();
    for role in &saved.roles {
        if image.role(&role.role).is_none() {
            return Err(unknown_role(image, &role.role));
        }
        if given.insert(&role.role, role).is_some() {
            return Err(RequestError::invalid(format!("role `{}` is saved twice", role.role)));
        }
    }
    let role = |name: &String| {
        let missing = || RequestError::invalid(format!("role `{name}` of protocol `{}` is not saved", image.name));
        let role = given.get(name.as_str()).ok_or_else(missing)?;
        let base = Base {
            position: role.position,
            state: role.state.map(StateId),
            sent: counts(&role.sent, image)?,
            received: counts(&role.received, image)?,
            border: role.border,
        };
        let state = match (&role.checkpoint, &role.blob) {
            (None, None) => None,
            (Some(json), None) => Some(SavedState::Inline(json.clone().into_bytes())),
            (None, Some(saved)) => Some(SavedState::Blob(blob(saved)?)),
            (Some(_), Some(_)) => return Err(RequestError::invalid(format!("role `{name}` has two states"))),
        };
        Ok(SavedRole { base, state })
    };
    image.roles.iter().map(role).collect()
}

fn counts(named: &HashMap<String, u64>, image: &Image) -> Result<Counts, RequestError> {
    let numbered = |(peer, count): (&String, &u64)| {
        image.role(peer).map(|peer| (peer, *count)).ok_or_else(|| unknown_role(image, peer))
    };
    let mut counts: Vec<(RoleId, u64)> = named.iter().map(numbered).collect::<Result<_, _>>()?;
    counts.sort_unstable();
    Ok(counts.into_iter().filter(|(_, count)| *count > 0).collect())
}
