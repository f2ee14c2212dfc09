//! Implements the RPCs that create, revoke and list the access tokens of clients.

use rekindle_proto::convert::{request, token};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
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
    service.change(&caller, token::create_token(&request).map(|command| (id, command))).await?;
    Ok(Response::new(v1::CreateTokenReply {}))
}

pub(crate) async fn revoke(
    service: &ClusterService,
    request: Request<v1::RevokeTokenRequest>,
) -> Answer<v1::RevokeTokenReply> {
    let (caller, request) = service.admission.admit(request).await?;
    let id = request::request_id(&request.request_id)?;
    service.change(&caller, Ok((id, token::revoke_token(&request)))).await?;
    Ok(Response::new(v1::RevokeTokenReply {}))
}

pub(crate) async fn list(
    service: &ClusterService,
    request: Request<v1::ListTokensRequest>,
) -> Answer<v1::ListTokensReply> {
    let (_, v1::ListTokensRequest {}) = service.admission.admit(request).await?;
    service.before_reading(false).await?;
    let view = service.replica.view();
    // Entry time lags behind real time by the cluster's outages, which would make a new token look old.
    let offset_ms = view.apps().clock().offset_ms().unwrap_or(0);
    let listed = view.tokens().map(|(name, it)| v1::Token {
        created_at_ms: it.created.0.saturating_add_signed(offset_ms),
        ..token::token(name, it)
    });
    let tokens = listed.collect();
    Ok(Response::new(v1::ListTokensReply { tokens }))
}
