//! Serves the RPCs that describe a session's callback and deliver an outside caller's answer to it. No error reveals whether a session
//! exists.

use std::sync::Arc;
use std::time::Duration;

use rekindle_model::command::Command;
use rekindle_model::ids::{RequestId, SessionId};
use rekindle_model::interactions::expectations::delivery_key;
use rekindle_model::interactions::inbox::{RequestKey, callback_name};
use rekindle_model::reply::{Refusal, Rejection, Reply};
use rekindle_model::values::blobs::REFERENCE;
use rekindle_model::values::payload::Payload;
use rekindle_proto::convert::{apps as convert, request};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::views::links::LinkState;
use tokio::time::{Instant, timeout_at};

use super::links;
use super::signal_types::{self, Candidate};
use crate::access::authorization::Caller;
use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::services::sessions::follow::Follower;

/// How long a delivery waits for the role's verdict. An attempt of the HTTP API's call times out later.
const VERDICT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The same while the role is not waiting. It may be about to, or its step may be waiting for this very response.
const EARLY_TIMEOUT: Duration = Duration::from_millis(300);
const DUPLICATE: v1::AppSignalReply = v1::AppSignalReply { buffered: false, duplicate: true };

/// Converts and validates a payload that must fit in the log, because it is never moved to the blob store.
pub(super) fn inline(wire: Option<v1::Payload>, what: &str) -> Result<Payload, RequestError> {
    let payload = convert::payload(wire);
    payload.check_inline(what)?;
    if payload.content_type == REFERENCE {
        return Err(RequestError::invalid(format!("the content type `{REFERENCE}` of {what} is reserved")));
    }
    Ok(payload)
}

pub(crate) async fn inspect(
    cluster: &ClusterHandle,
    id: &SessionId,
    token: &str,
) -> Result<v1::AppCallbackInfo, RequestError> {
    cluster.consensus.read_barrier().await?;
    if !lookup::exists(cluster, id)? {
        return Err(Refusal::UnknownCallback.into());
    }
    describe(&lookup::find(cluster, id, None).await?, &callback_name(token))
}

fn describe(found: &Found, name: &str) -> Result<v1::AppCallbackInfo, RequestError> {
    let info = match found {
        Found::Finished(record) => {
            let is_used = record.1.used_callbacks.iter().any(|used| used == name);
            is_used.then(|| v1::AppCallbackInfo { web: true, used: true, ..<_>::default() })
        }
        Found::Unfinished(session, revision) => {
            if let Some(link) = LinkState::of(session, revision, name) {
                return Ok(links::describe(&link));
            }
            let expected = session.signals.expectation(name).cloned().unwrap_or_default();
            (expected.is_used || session.signals.callback_role(name).is_some()).then(|| v1::AppCallbackInfo {
                form: expected.form,
                web: expected.is_web,
                used: expected.is_used,
                awaited: session.signals.is_awaited(name),
            })
        }
    };
    let is_withdrawn = || match found {
        Found::Finished(record) => record.1.withdrawn_callbacks.iter().any(|it| it == name),
        Found::Unfinished(session, _) => session.signals.is_withdrawn(name),
    };
    info.ok_or_else(|| if is_withdrawn() { Refusal::WithdrawnCallback } else { Refusal::UnknownCallback }.into())
}

pub(crate) async fn deliver<F: Future<Output = Result<Reply, RequestError>>>(
    cluster: &Arc<ClusterHandle>,
    caller: &Caller,
    request: v1::AppCallbackRequest,
    commit: impl FnOnce(RequestId, Command) -> F,
) -> Result<v1::AppSignalReply, RequestError> {
    let began = Instant::now();
    let (id, name) = (SessionId(request.id), callback_name(&request.token));
    let (request_id, payload) = (request::request_id(&request.request_id)?, inline(request.payload, "the callback")?);
    // The HTTP API forwards callbacks unauthenticated, so verify this one before it reaches the log.
    let (info, key) = (inspect(cluster, &id, &request.token).await, delivery_key(&name, &payload));
    // An attempt whose reply was lost may have used the callback up, or a rollback may have withdrawn it since.
    let is_open = info.as_ref().is_ok_and(|it| !it.used);
    if !is_open && cluster.replica.machine().state().has_accepted(request_id) {
        return stored_verdict(cluster, &id, &name, &key).await;
    }
    let info = info?;
    if info.used {
        return Ok(DUPLICATE);
    }
    let mut follower = Follower::new(Arc::clone(cluster), caller.clone(), id.0.clone(), false).await?;
    let answer = if info.web { links::answer(&follower.look().await?, &id, &name, &payload)? } else { None };
    if let Some(answer) = answer {
        // The signal names the question, so the log refuses it if that has closed meanwhile.
        let committed = commit(request_id, Command::Signal(Box::new(answer))).await;
        if committed.is_err() && describe(&follower.look().await?, &name)?.used {
            return Ok(DUPLICATE);
        }
        return match committed {
            // Its deadline has passed, although the session has yet to take that branch.
            Err(RequestError::Rejected(Rejection::Refused(Refusal::StaleQuestion(_)))) => {
                Err(Refusal::UnknownCallback.into())
            }
            committed => committed.map(|_| v1::AppSignalReply::default()),
        };
    }
    if !info.web {
        let candidate = Candidate { role: "", name: &name, question: None, payload: &payload };
        signal_types::check(cluster, (&id, Some(request_id)), candidate).await?;
    }
    let committed = commit(request_id, Command::Callback { id, name: name.clone(), payload }).await;
    if committed.is_err() && info.web && describe(&follower.look().await?, &name)?.used {
        return Ok(DUPLICATE);
    }
    committed?;
    if !info.web {
        return Ok(v1::AppSignalReply::default());
    }
    let mut is_awaited = info.awaited;
    loop {
        let found = follower.look().await?;
        if let Some(reply) = verdict(&found, &name, &key)? {
            return Ok(reply);
        }
        is_awaited |= found.unfinished().is_some_and(|session| session.signals.is_awaited(&name));
        drop(found);
        let deadline = began + if is_awaited { VERDICT_TIMEOUT } else { EARLY_TIMEOUT };
        match timeout_at(deadline, follower.changed()).await {
            Ok(changed) => changed?,
            Err(_) => return Ok(v1::AppSignalReply { buffered: true, duplicate: false }),
        }
    }
}

/// Answers a request whose earlier attempt was committed. Only the delivery of a web callback can have been rejected or overtaken.
async fn stored_verdict(
    cluster: &ClusterHandle,
    id: &SessionId,
    name: &str,
    key: &RequestKey,
) -> Result<v1::AppSignalReply, RequestError> {
    if !lookup::exists(cluster, id)? {
        return Ok(v1::AppSignalReply::default());
    }
    let found = lookup::find(cluster, id, None).await?;
    let is_delivery = match &found {
        Found::Unfinished(session, _) => session.exchange(key).is_some(),
        Found::Finished(record) => record.1.exchange(key).is_some(),
    };
    Ok(if is_delivery { verdict(&found, name, key)? } else { None }.unwrap_or_default())
}

/// `None` until the role has judged the delivery with this key, or has accepted another.
fn verdict(found: &Found, name: &str, key: &RequestKey) -> Result<Option<v1::AppSignalReply>, RequestError> {
    let exchange = match found {
        Found::Unfinished(session, _) => session.exchange(key),
        Found::Finished(record) => record.1.exchange(key),
    };
    match exchange.and_then(|exchange| exchange.reply.as_ref()) {
        Some(Ok(_)) => Ok(Some(v1::AppSignalReply::default())),
        Some(Err(reason)) => Err(RequestError::invalid(reason.clone())),
        None => Ok(describe(found, name)?.used.then_some(DUPLICATE)),
    }
}
