//! Implements the HTTP endpoints that repair, rewind and fork sessions, and resolve their orphaned steps.

use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use rekindle_console::apps::random_id;
use rekindle_console::sessions::rollbacks;
use rekindle_proto::v1;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use serde_json::value::RawValue;

use super::body::Body;
use super::error::{ApiError, Reply};
use super::extract::{Caller, Segments};
use super::sessions::{request_id, with_findings};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "one for each key")]
pub(super) struct Rewind {
    /// The id of the new session. Only for a fork.
    id: Option<String>,
    role: Option<String>,
    step: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    upgrade: bool,
    #[serde(default)]
    dry_run: bool,
    #[serde(default)]
    force: bool,
    /// JSON text, in which `null` is a value.
    #[serde(default, deserialize_with = "raw_json")]
    result: Option<String>,
    #[serde(default)]
    confirm: Vec<String>,
    #[serde(default)]
    undone: Vec<String>,
    #[serde(default)]
    keep: Vec<String>,
    #[serde(default)]
    ask_again: Vec<String>,
    /// Only for a repair.
    #[serde(default)]
    new_uuids: bool,
}

fn raw_json<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Box::<RawValue>::deserialize(from).map(|value| Some(value.get().to_owned()))
}

impl Rewind {
    fn refuse_new_uuids(&self) -> Result<(), ApiError> {
        if self.new_uuids { Err(ApiError::invalid("`new_uuids` applies only to a repair")) } else { Ok(()) }
    }

    fn request(self, id: String) -> v1::AppRewindRequest {
        let reason = self.reason.unwrap_or_default();
        let Rewind { role, step, upgrade, dry_run, force, result, confirm, undone, keep, ask_again, .. } = self;
        let (role, step) = (role.unwrap_or_default(), step.unwrap_or_default());
        v1::AppRewindRequest {
            id,
            role,
            step,
            upgrade,
            dry_run,
            force,
            result,
            confirm,
            undone,
            keep,
            ask_again,
            reason,
            ..Default::default()
        }
    }
}

pub(super) async fn rewind(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    headers: HeaderMap,
    Body(rewind): Body<Rewind>,
) -> Reply {
    rewind.refuse_new_uuids()?;
    if rewind.id.is_some() {
        return Err(ApiError::invalid("`id` names a fork, and a rewind keeps the session's id"));
    }
    let request =
        v1::AppRewindRequest { request_id: request_id(&headers, "rewind", &id), ..rewind.request(id.clone()) };
    let reply = client.rewind_app_session(request).await?;
    let body = json!({"id": id, "plan": rollbacks::json(&reply.plan.unwrap_or_default())});
    Ok(with_findings(Json(body).into_response(), &reply.unchecked, &reply.warning))
}

pub(super) async fn fork(Caller(client): Caller, Segments(id): Segments<String>, Body(fork): Body<Rewind>) -> Reply {
    fork.refuse_new_uuids()?;
    let fork_as = fork.id.clone().unwrap_or_else(random_id);
    if fork_as.is_empty() {
        return Err(ApiError::invalid("`id` is empty"));
    }
    let reply =
        client.rewind_app_session(v1::AppRewindRequest { fork_as: fork_as.clone(), ..fork.request(id) }).await?;
    let (status, plan) =
        (if reply.created { StatusCode::CREATED } else { StatusCode::OK }, reply.plan.unwrap_or_default());
    Ok((status, Json(json!({"id": fork_as, "created": reply.created, "plan": rollbacks::json(&plan)}))).into_response())
}

pub(super) async fn repair(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    headers: HeaderMap,
    Body(mut repair): Body<Rewind>,
) -> Reply {
    if repair.id.is_some() {
        return Err(ApiError::invalid("`id` names a fork, and a repair keeps the session's id"));
    }
    let (keep, ask_again, new_uuids) =
        (std::mem::take(&mut repair.keep), std::mem::take(&mut repair.ask_again), repair.new_uuids);
    let options =
        Some(v1::AppRewindRequest { request_id: request_id(&headers, "repair", &id), ..repair.request(id.clone()) });
    let reply = client
        .repair_app_session(v1::AppRepairRequest { options, keep, ask_again, new_uuids, ..Default::default() })
        .await?;
    let body = json!({"id": id, "plan": rollbacks::json(&reply.plan.unwrap_or_default())});
    Ok(with_findings(Json(body).into_response(), &reply.unchecked, &reply.warning))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Resolve {
    step: Option<String>,
    reason: String,
}

pub(super) async fn resolve(
    Caller(client): Caller,
    Segments(id): Segments<String>,
    headers: HeaderMap,
    Body(Resolve { step, reason }): Body<Resolve>,
) -> Reply {
    if step.as_deref() == Some("") {
        return Err(ApiError::invalid("`step` is empty; leave it out to resolve all steps"));
    }
    let (request_id, step) = (request_id(&headers, "resolve", &id), step.unwrap_or_default());
    let reply = client.resolve_app_steps(v1::AppResolveRequest { request_id, id: id.clone(), step, reason }).await?;
    let resolved: Vec<_> = reply.steps.iter().map(rollbacks::step).collect();
    Ok(Json(json!({"id": id, "resolved": resolved})).into_response())
}
