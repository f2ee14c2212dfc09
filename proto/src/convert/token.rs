//! Converts the gRPC requests that create and revoke client tokens to state machine commands, and stored tokens to rows of a listing.

use rekindle_statemachine::access::{Access, Permission, TokenDigest};
use rekindle_statemachine::command::Command;
use rekindle_statemachine::ids::TokenName;
use rekindle_statemachine::tokens::Token;

use super::closed::WireEnum;
use crate::status::RequestError;
use crate::v1;

/// Registers a token.
pub fn create_token(request: &v1::CreateTokenRequest) -> Result<Command, RequestError> {
    let right = Permission::from_wire(request.right).map_err(|error| RequestError::invalid(error.to_string()))?;
    let digest = request.digest.as_slice().try_into().map(TokenDigest);
    let digest = digest.map_err(|_| RequestError::invalid("the digest of a token has 32 bytes"))?;
    let worker = request.worker.as_ref().map(|scope| scope.roles.iter().cloned().collect());
    let only_serves = request.worker.as_ref().is_some_and(|scope| scope.only_serves);
    let access = Access {
        permission: right,
        sessions: request.sessions.clone(),
        apps: request.apps.clone(),
        worker,
        only_serves,
        hides_values: request.hides_values,
        expires_at_ms: Some(request.expires_at_ms).filter(|ms| *ms > 0),
    };
    Ok(Command::CreateToken { token: TokenName(request.name.clone()), digest, access })
}

/// Revokes a token.
pub fn revoke_token(request: &v1::RevokeTokenRequest) -> Command {
    Command::RevokeToken { token: TokenName(request.name.clone()) }
}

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
