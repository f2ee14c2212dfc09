//! Converts stored tokens to rows of a listing.

use rekindle_model::cluster::access::Access;
use rekindle_model::cluster::tokens::Token;
use rekindle_model::ids::TokenName;

use super::closed::WireEnum;
use crate::v1;

/// The limits of a worker token; `None` for any other.
pub fn worker_scope(access: &Access) -> Option<v1::WorkerScope> {
    let roles = access.worker.as_ref()?.iter().cloned().collect();
    Some(v1::WorkerScope { roles, only_serves: access.only_serves })
}

/// A token in a list.
pub fn token(name: &TokenName, token: &Token) -> v1::Token {
    v1::Token {
        name: name.0.clone(),
        right: token.access.permission.to_wire(),
        sessions: token.access.sessions.clone(),
        apps: token.access.apps.clone(),
        worker: worker_scope(&token.access),
        created_at_ms: token.created.0,
        hides_values: token.access.hides_values,
        expires_at_ms: token.access.expires_at_ms.unwrap_or(0),
    }
}
