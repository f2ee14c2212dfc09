//! Marks orphaned steps as handled at an operator's request: selects the session's steps by name or key, and proposes the command.

use rekindle_model::command::{Command, Resolve};
use rekindle_model::ids::SessionId;
use rekindle_model::interactions::resolutions::open_steps;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::rollback::AffectedStep;
use rekindle_proto::convert::{request, rollbacks as convert};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::history;
use tokio::sync::Mutex;

use crate::access::authorization::Caller;
use crate::leader::handle::unreadable;
use crate::leader::queries::lookup;
use crate::services::applications::AppsService;

/// The number of steps that an error message lists.
const LISTED_STEPS: usize = 12;

/// The command for a finished session carries its summary, so a second one must not read that before the first is applied. It is
/// deliberately held across `.await`.
static TURN: Mutex<()> = Mutex::const_new(());

pub(crate) async fn resolve(
    service: &AppsService,
    caller: &Caller,
    request: v1::AppResolveRequest,
) -> Result<v1::AppResolveReply, RequestError> {
    let (cluster, request_id) = (&*service.cluster, request::request_id(&request.request_id)?);
    let v1::AppResolveRequest { id, step: name, reason, .. } = request;
    if reason.trim().is_empty() || reason.len() > limits::PREVIEW_BYTES {
        let limit = limits::PREVIEW_BYTES;
        return Err(RequestError::invalid(format!("the reason must say what was done, in at most {limit} bytes")));
    }
    let _turn = TURN.lock().await;
    cluster.consensus.read_barrier().await?;
    if cluster.replica.machine().state().has_accepted(request_id) {
        return Ok(v1::AppResolveReply::default());
    }
    let id = SessionId(id);
    let found = lookup::find(cluster, &id, None).await?;
    let (generation, names) = (found.generation(), found.role_names());
    let roles: Vec<_> = names.iter().map(|name| (name.as_str(), false)).collect();
    let open = open_steps(found.details().orphaned, &found.summary().resolutions);
    let steps =
        select(open, &name, &roles).map_err(|why| RequestError::invalid(format!("session `{id}` has {why}")))?;
    let summary = match found.unfinished() {
        Some(_) => None,
        None => cluster.consensus.history().get(&history::summary_key(generation)).map_err(unreadable)?.map(Vec::from),
    };
    let reply = v1::AppResolveReply { steps: steps.iter().map(|it| convert::step(it, &roles)).collect() };
    let who = caller.operation().map_or_default(|it| it.who.clone());
    let command = Command::Resolve(Box::new(Resolve { id, generation, steps, who, reason, summary }));
    service.commit(caller, Some(request_id), command).await?;
    Ok(reply)
}

/// The steps with this name or key, or all without one. The error completes "the session has".
fn select(open: Vec<AffectedStep>, name: &str, roles: &convert::Roles<'_>) -> Result<Vec<AffectedStep>, String> {
    let is_named = |step: &AffectedStep| {
        let role = convert::step(step, roles).role;
        let own = name.strip_prefix(role.as_str()).and_then(|rest| rest.strip_prefix(':'));
        name.is_empty() || own.into_iter().chain([name]).any(|name| name == step.name || name == step.key)
    };
    let (named, others): (Vec<_>, Vec<_>) = open.into_iter().partition(is_named);
    if !named.is_empty() {
        return Ok(named);
    }
    if others.is_empty() {
        return Err("no orphaned step that is not resolved".to_owned());
    }
    let address = |it: &AffectedStep| {
        format!("`{}`", excerpt(if it.key.is_empty() { &it.name } else { &it.key }, limits::ID_BYTES))
    };
    let choices: Vec<String> = others.iter().take(LISTED_STEPS).map(address).collect();
    Err(format!("no orphaned step `{}`\nhint: use {}", excerpt(name, limits::NAME_BYTES), choices.join(", ")))
}
