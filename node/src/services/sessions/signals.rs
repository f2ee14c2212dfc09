//! Serves the RPCs that send a signal or a request to a role that runs code, and those that query the values which such a role publishes.

pub(crate) mod callbacks;
mod links;
pub(crate) mod signal_types;

use std::sync::Arc;
use std::time::Duration;

use rekindle_model::command::{Command, Start};
use rekindle_model::ids::{Generation, RequestId, SessionId};
use rekindle_model::interactions::inbox::{Delivery, RequestKey};
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::values::payload::Payload;
use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::{DEPLOYMENT_FILE_VARIABLE, v1};
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::Trigger;
use tokio::time::{Instant, timeout_at};

use self::callbacks::inline;
use self::signal_types::Candidate;
use super::follow::Follower;
use super::starts::same_input;
use crate::access::authorization::Caller;
use crate::leader::blobs::values;
use crate::leader::erasure;
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::services::applications::AppsService;

const MAX_QUERY_WAIT: Duration = Duration::from_mins(1);
/// How long after a late signal its session may still be returning. It is below the timeout of the HTTP API.
const RETURN_TIMEOUT_MS: u64 = 4_000;

/// Extracts the signal of a start request. With a signal, `reuse` or debouncing, the session id alone
/// does not make a retry idempotent, so the request id is returned too. The same holds for a caller that may not compare inputs.
pub(crate) fn for_start(
    start: &v1::AppStartRequest,
    caller: &Caller,
) -> Result<(Option<RequestId>, Option<Box<Delivery>>), RequestError> {
    let mut signal = None;
    if !start.signal.is_empty() {
        let (name, payload) = (start.signal.clone(), inline(start.signal_payload.clone(), "the signal")?);
        signal = Some(Box::new(Delivery { name, payload, ..Delivery::default() }));
    }
    let is_blind = !start.request_id.is_empty() && caller.access()?.hides_values;
    let needs_id = start.reuse_finished || signal.is_some() || start.debounce_ms > 0 || is_blind;
    Ok((needs_id.then(|| request::request_id(&start.request_id)).transpose()?, signal))
}

/// Refuses a start before its signal reaches an unfinished session that has another input, or that waits for another type. Without an
/// input, or with one for the session's successor, the start is meant for whichever session has the id.
pub(crate) async fn check_start(
    service: &AppsService,
    caller: &Caller,
    (start, input, request): (&Start, &Payload, Option<RequestId>),
    reuses_existing: bool,
) -> Result<(), RequestError> {
    let (Some(signal), cluster) = (&start.signal, &service.cluster) else { return Ok(()) };
    let reaches_session = {
        let machine = cluster.replica.machine();
        let name = machine
            .state()
            .apps()
            .resolve_for(&start.app, start.pin.as_deref(), start.choice.as_deref())
            .ok()
            .map(|(_, spec)| spec.name());
        machine.state().apps().find(&start.id).is_some_and(|it| Some(machine.state().apps().spec_of(it).name()) == name)
            && !request.is_some_and(|request| machine.state().has_accepted(request))
    };
    if !reaches_session {
        return Ok(());
    }
    cluster.consensus.leading()?;
    if !(reuses_existing || start.reuses_finished || input.size() == 0 || input.data == "null") {
        same_input::check(cluster, caller, &start.id, input).await?;
    }
    let candidate = Candidate { role: "", name: &signal.name, question: None, payload: &signal.payload };
    signal_types::check(cluster, (&start.id, request), candidate).await
}

/// The question that a signal answers if it names none. The external role of a deployment file takes no early signal, so a repeated one
/// cannot answer a question that its sender has not seen. `name` is empty if the sender has named no role.
pub(crate) async fn implied_question(
    cluster: &ClusterHandle,
    (id, request): (&SessionId, RequestId),
    name: &str,
    label: &str,
) -> Result<Option<u64>, RequestError> {
    // The external role and its open question, if the signal needs one.
    let find = || {
        let (session, revision) = cluster.replica.machine().state().apps().share(id)?;
        let spec = &revision.spec;
        let network = session.network(spec);
        spec.environment.get(DEPLOYMENT_FILE_VARIABLE)?;
        let mut senders = network.roles.iter().filter(|role| {
            let mut actions = role.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action);
            let mut fallbacks = role.nodes.iter().flat_map(|node| &node.fallbacks);
            (name.is_empty() || role.name == name)
                && spec.is_external(&role.name)
                && actions.any(|action| action.direction == Direction::Send && action.label == label)
                && !fallbacks.any(|it| matches!(&it.trigger, Trigger::Signal { name } if name == label))
        });
        // The state machine chooses among several roles, or refuses the signal.
        let sender = senders.next().filter(|_| senders.next().is_none())?;
        Some((sender.name.clone(), session.past.question(network.role(&sender.name)?).map(|question| question.number)))
    };
    if find().is_none() {
        return Ok(None);
    }
    // This node's state may be old, and an earlier attempt of the request may have answered the question.
    cluster.consensus.read_barrier().await?;
    match find() {
        Some((name, None)) if !cluster.replica.machine().state().has_accepted(request) => {
            Err(RequestError::invalid(format!(
                "role `{name}` has no open question\nhint: send the signal when `rekindle session show` prints one"
            )))
        }
        found => Ok(found.and_then(|(_, question)| question)),
    }
}

/// The deduplication key of a request: the same for each retry, and different for a later session with the same id.
fn key_of(session: Generation, request: &v1::AppSendRequest) -> RequestKey {
    let identity = format!("{} {:?} {:?}", session.0, request.name, request.idempotency_key);
    blake3::hash(identity.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
}

async fn commit(
    service: &AppsService,
    caller: &Caller,
    (request_id, key): (Option<RequestId>, Option<RequestKey>),
    request: v1::AppSendRequest,
) -> Result<Reply, RequestError> {
    let v1::AppSendRequest { id, role, name, payload, question, .. } = request;
    let id = SessionId(id);
    erasure::intercept_signal(&service.cluster, &id).await?;
    let question = match (question, request_id) {
        (0, Some(request)) => implied_question(&service.cluster, (&id, request), &role, &name).await?,
        (number, _) => Some(number).filter(|number| *number > 0),
    };
    let payload = convert::payload(payload);
    // The role itself rejects a request, and its client waits for that.
    if key.is_none() {
        let candidate = Candidate { role: &role, name: &name, question, payload: &payload };
        signal_types::check(&service.cluster, (&id, request_id), candidate).await?;
    }
    let commit = |payload| {
        let delivery = Box::new(Delivery { role, name, payload, question, request: key });
        service.commit(caller, request_id, Command::Send { id: id.clone(), delivery })
    };
    values::commit_with(&service.cluster, (&id, "the signal"), payload, commit).await
}

pub(crate) async fn send(
    service: &AppsService,
    caller: &Caller,
    mut request: v1::AppSendRequest,
) -> Result<v1::AppSignalReply, RequestError> {
    if !request.idempotency_key.is_empty() {
        service.cluster.consensus.read_barrier().await?;
        let session = lookup::generation(&service.cluster, &SessionId(request.id.clone()), None)?;
        request.request_id = key_of(session, &request).to_vec();
    }
    let request_id = request::request_id(&request.request_id)?;
    let reply = commit(service, caller, (Some(request_id), None), request).await?;
    Ok(v1::AppSignalReply { buffered: reply == Reply::Buffered, duplicate: false })
}

pub(crate) async fn ask(
    service: &AppsService,
    caller: Caller,
    request: v1::AppSendRequest,
) -> Result<v1::Payload, RequestError> {
    if request.idempotency_key.is_empty() {
        return Err(RequestError::invalid("a request needs an `idempotency_key`"));
    }
    let id = SessionId(request.id.clone());
    let mut follower = Follower::new(Arc::clone(&service.cluster), caller.clone(), id.0.clone(), true).await?;
    let (key, mut unsent) = (key_of(follower.generation, &request), Some(request));
    loop {
        let (exchange, is_finished) = match follower.look().await? {
            Found::Unfinished(session, _) => (session.exchange(&key).cloned(), false),
            Found::Finished(record) => (record.1.exchange(&key).cloned(), true),
        };
        match (exchange.map(|exchange| exchange.reply), unsent.take()) {
            (Some(Some(reply)), _) => return reply.map(Into::into).map_err(RequestError::invalid),
            _ if is_finished => return Err(Refusal::Finished(id).into()),
            (Some(None), _) => follower.changed().await?,
            (None, Some(request)) => _ = commit(service, &caller, (None, Some(key)), request).await?,
            (None, None) => {
                return Err(Refusal::Limit("later requests have displaced the reply to this one".to_owned()).into());
            }
        }
    }
}

pub(crate) async fn query(
    service: &AppsService,
    caller: Caller,
    request: v1::AppQueryRequest,
) -> Result<v1::AppQueryReply, RequestError> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms).min(MAX_QUERY_WAIT);
    let mut follower = Follower::new(Arc::clone(&service.cluster), caller, request.id, true).await?;
    loop {
        let (reply, is_busy) = published(follower.look().await?, &request.role)?;
        if reply.value.is_some() || !is_busy {
            return Ok(reply);
        }
        match timeout_at(deadline, follower.changed()).await {
            Ok(changed) => changed?,
            Err(_) => return Ok(reply),
        }
    }
}

/// The role's published value, and whether the session is active and not waiting for input, so that it may publish one soon.
fn published(found: Found, role: &str) -> Result<(v1::AppQueryReply, bool), RequestError> {
    let is_active = found.unfinished().is_some_and(|it| matches!(it.lifecycle.phase, Phase::Ready | Phase::Running(_)));
    let (named, details) = (found.role(role)?, found.into_details());
    let values = &details.published;
    let id = values.keys().next().filter(|_| role.is_empty() && !values.contains_key(&named)).unwrap_or(&named);
    let role = details.roles.get(id.index()).map_or_default(|role| role.name.clone());
    let is_asking = !details.waits.is_empty() || details.roles.iter().any(|role| role.question.is_some());
    Ok((v1::AppQueryReply { value: values.get(id).cloned().map(Into::into), role }, is_active && !is_asking))
}

/// Holds back the answer to a start-or-signal while its session may be returning, and refuses it if the session does.
pub(crate) async fn confirm(
    service: &AppsService,
    caller: Caller,
    (id, session): (SessionId, Generation),
    signal: u64,
) -> Result<(), RequestError> {
    let mut follower = Follower::of(Arc::clone(&service.cluster), caller, id.clone(), session);
    loop {
        let since = match follower.look().await? {
            Found::Finished(record) if record.1.unread.contains(&signal) => return Err(Refusal::Finished(id).into()),
            found => found.unfinished().and_then(|session| session.late_since(signal, true)),
        };
        let Some(since) = since else { return Ok(()) };
        let left_ms = (since.0 + RETURN_TIMEOUT_MS).saturating_sub(service.cluster.replica.now().0);
        let deadline = Instant::now() + Duration::from_millis(left_ms);
        let Ok(changed) = timeout_at(deadline, follower.changed()).await else { return Ok(()) };
        changed?;
    }
}
