//! Stores, creates and revokes the tokens with which clients authenticate.
//!
//! Invariants
//! * the state holds only digests, from which no token can be recovered;
//! * revocation is final: a new token with the same name has a different digest.

use rekindle_protocol::MAX_ROLES;
use serde::{Deserialize, Serialize};

use crate::cluster::access::{Access, Permission, TokenDigest};
use crate::cluster::limits;
use crate::ids::{EntryTime, TokenName};
use crate::reply::Rejection;
use crate::reply::reasons::InvalidReason;
use crate::shared::SharedMap;

/// The stored form of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The digest by which the token is recognized.
    pub digest: TokenDigest,
    /// The permissions of its bearer.
    pub access: Access,
    /// When it was created.
    pub created: EntryTime,
}

pub type Tokens = SharedMap<TokenName, Token>;

/// Registers a token.
pub fn create(tokens: &mut Tokens, name: &TokenName, token: Token) -> Result<(), Rejection> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if name.0.is_empty() || name.0.len() > limits::TOKEN_BYTES || !name.0.bytes().all(fits) {
        let limit = limits::TOKEN_BYTES;
        return Err(Rejection::invalid(format!("a token's name is 1 to {limit} letters, digits, `_` or `-`")));
    }
    let sessions = &token.access.sessions;
    if sessions.len() > limits::SESSION_BYTES || !sessions.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Rejection::Invalid(InvalidReason::SessionPrefix));
    }
    let apps = &token.access.apps;
    if apps.len() > limits::APP_BYTES || !apps.bytes().all(|byte| fits(byte) || byte == b'.') {
        return Err(Rejection::invalid(
            "no app's name begins like that: use letters, digits, `-`, `_` or `.`, and no `*`",
        ));
    }
    if token.access.permission == Permission::Admin && token.access.is_limited() {
        return Err(Rejection::Invalid(InvalidReason::LimitedAdmin));
    }
    if token.access.hides_values && (token.access.permission == Permission::Admin || token.access.worker.is_some()) {
        return Err(Rejection::invalid("an admin or a worker can read values: use the permission `read` or `operate`"));
    }
    if let Some(roles) = &token.access.worker {
        if apps.is_empty() || !sessions.is_empty() || token.access.permission != Permission::Operate {
            return Err(Rejection::invalid("a worker token names one app, and has no other limit or permission"));
        }
        let is_name = |role: &String| (1..=limits::APP_BYTES).contains(&role.len()) && role.bytes().all(fits);
        if roles.len() > MAX_ROLES || !roles.iter().all(is_name) {
            return Err(Rejection::invalid("name roles as the protocol declares them, and a family without an index"));
        }
    }
    if tokens.contains_key(name) {
        return Err(Rejection::TokenExists(name.clone()));
    }
    if tokens.len() >= limits::TOKENS {
        return Err(Rejection::limit("tokens", limits::TOKENS));
    }
    tokens.insert(name.clone(), token);
    Ok(())
}

/// Revokes a token.
pub fn revoke(tokens: &mut Tokens, name: &TokenName) -> Result<(), Rejection> {
    tokens.remove(name).map(|_| ()).ok_or_else(|| Rejection::UnknownToken(name.clone()))
}
