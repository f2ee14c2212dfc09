//! Implements the RPCs that create, revoke and list the access tokens of clients.

use rekindle_model::cluster::access::{Access, Permission, TokenDigest};
use rekindle_model::ids::TokenName;
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::convert::{request, token};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use tonic::{Request, Response};

use super::ClusterService;
use crate::services::Answer;

pub(crate) async fn create(
    service: &ClusterService,
    request: Request<v1::CreateTokenRequest>,
) -> Answer<v1::CreateTokenReply> {
    let (caller, request) = service.admission.admit(request).await?;
    if caller.is_anonymous() {
        let message = "this cluster has no secret, so it does not authenticate requests and tokens have no effect\n\
             hint: start its nodes and agents with --secret-file; `rekindle cluster secret FILE` creates one";
        return Err(RequestError::Unfit { reason: "NO_SECRET", message: message.to_owned() }.into());
    }
    let id = request::request_id(&request.request_id)?;
    service.handle.change(&caller, creation_command(&request).map(|command| (id, command))).await?;
    Ok(Response::new(v1::CreateTokenReply {}))
}

pub(crate) async fn revoke(
    service: &ClusterService,
    request: Request<v1::RevokeTokenRequest>,
) -> Answer<v1::RevokeTokenReply> {
    let (caller, request) = service.admission.admit(request).await?;
    let id = request::request_id(&request.request_id)?;
    service.handle.change(&caller, Ok((id, revocation_command(&request)))).await?;
    Ok(Response::new(v1::RevokeTokenReply {}))
}

pub(crate) async fn list(
    service: &ClusterService,
    request: Request<v1::ListTokensRequest>,
) -> Answer<v1::ListTokensReply> {
    let (_, v1::ListTokensRequest {}) = service.admission.admit(request).await?;
    service.handle.before_reading(false).await?;
    let view = service.handle.replica.view();
    // Entry time lags behind real time by the cluster's outages, which would make a new token look old.
    let offset_ms = view.apps().clock().offset_ms().unwrap_or(0);
    let listed = view.tokens().map(|(name, it)| v1::Token {
        created_at_ms: it.created.0.saturating_add_signed(offset_ms),
        ..token::token(name, it)
    });
    let tokens = listed.collect();
    Ok(Response::new(v1::ListTokensReply { tokens }))
}

/// Registers a token.
fn creation_command(request: &v1::CreateTokenRequest) -> Result<EntryCommand, RequestError> {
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
    Ok(EntryCommand::CreateToken { token: TokenName(request.name.clone()), digest, access })
}

/// Revokes a token.
fn revocation_command(request: &v1::RevokeTokenRequest) -> EntryCommand {
    EntryCommand::RevokeToken { token: TokenName(request.name.clone()) }
}
