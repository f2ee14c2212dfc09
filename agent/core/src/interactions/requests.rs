//! Validates the messages and requests (steps, timers, child sessions, signals) that a role's worker sends, and queues them for execution.

use rekindle_model::ids::SessionId;
use rekindle_model::interactions::children::ChildRequest;
use rekindle_model::interactions::ledger::STARTED_KEY;
use rekindle_model::journal::Attempt;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::session::flow::Flow;
use rekindle_model::session::trace::TraceContext;
use rekindle_model::values::payload::{CREDENTIAL, Payload};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::FromWorker;

use super::instance::{Cause, Step};
use super::steps::backoff::Sequel;
use super::steps::outgoing_signals;
use super::steps::permits::{Limited, bounded_key};
use super::waits::signals;
use super::{Action, CallLog, Instance, Sleep, secrets};
use crate::channels::{Receive, family_named};
use crate::journal::{Env, Recorder, Reporter, Track, Violation, digest};

const MAX_PENDING_REQUESTS: usize = 10_000;
/// The length of the hash that replaces the end of an overlong child id.
const HASH_CHARACTERS: usize = 32;

/// The members that `W`, `W[*]` or `W[2..5]` stands for.
fn members_named<'a>(network: &'a Network, name: &str) -> Option<&'a [RoleId]> {
    if let Some(at) = family_named(network, name) {
        return Some(&network.families[at].members);
    }
    let (family, range) = name.strip_suffix(']')?.split_once('[')?;
    let (first, last) = range.split_once("..")?;
    network.family(family)?.members.get(first.parse::<usize>().ok()?.checked_sub(1)?..last.parse().ok()?)
}

/// A send to a family or a range becomes one for each member except the sender.
pub(crate) fn send(
    (from, instance): (RoleId, &mut Instance),
    env: &Env,
    (to, label, place): (String, String, Option<String>),
    (payload, declared_digest): (Payload, Option<u64>),
) {
    let (network, digest) = (&*env.network, declared_digest.unwrap_or_else(|| digest(&payload)));
    let Some(members) = members_named(network, &to) else {
        return instance.actions.push_back(Action::Send { to, label, payload, digest, copies: 1, place });
    };
    let copies = members.len() - usize::from(members.contains(&from));
    instance.actions.extend(members.iter().filter(|member| **member != from).map(|member| Action::Send {
        to: network.role_name(*member).to_owned(),
        label: label.clone(),
        payload: payload.clone(),
        digest,
        copies,
        place: place.clone(),
    }));
}

/// Handles an instance's request. `input` is the body of a `call`, a `listen` or an outgoing signal.
pub(crate) fn accept(
    (track, instance): (&Track, &mut Instance),
    env: &Env,
    (reporter, calls): (&Reporter, &mut CallLog),
    request: FromWorker,
    input: Payload,
) -> Result<(), Violation> {
    // Other frames, such as `idle`, also come here.
    let awaits_answer = matches!(
        request,
        FromWorker::Step { .. }
            | FromWorker::Sleep { .. }
            | FromWorker::Call { .. }
            | FromWorker::Listen { .. }
            | FromWorker::Receive { .. }
    );
    if awaits_answer && instance.pending() >= MAX_PENDING_REQUESTS {
        return Err(Violation::Frame(format!(
            "it has {MAX_PENDING_REQUESTS} steps, timers, calls and receives pending, which is the limit"
        )));
    }
    instance.matcher.needs_places = instance.places.are_needed;
    instance.matcher.offer((request, input), track, reporter)?;
    queue_matched((track, instance), env, reporter, calls)
}

/// Queues the requests that wait for their records.
pub(crate) fn settle(
    (track, instance): (&Track, &mut Instance),
    env: &Env,
    reporter: &Reporter,
    calls: &mut CallLog,
) -> Result<(), Violation> {
    instance.matcher.settle(track, reporter)?;
    queue_matched((track, instance), env, reporter, calls)
}

fn queue_matched(
    (track, instance): (&Track, &mut Instance),
    env: &Env,
    reporter: &Reporter,
    calls: &mut CallLog,
) -> Result<(), Violation> {
    if let Some(call) = instance.matcher.unchecked.as_ref().filter(|_| calls.findings.unchecked.is_none()) {
        calls.findings.unchecked = Some((track.role, call.clone()));
    }
    for request in instance.matcher.take_ready(track.progress.position) {
        instance.swaps.check_frame((&request.header, &request.body), |key| calls.call(track.role, key))?;
        let key = match &request.header {
            FromWorker::Call { key, .. } => Some(key.as_str()),
            FromWorker::Step { key, .. } if request.header.post().is_some() => key.rsplit_once('/').map(|it| it.0),
            _ => None,
        };
        // An earlier release may have recorded the call.
        if key.is_some_and(|key| calls.call(track.role, key).is_none()) {
            match request.header.post() {
                Some(post) => secrets::check_whole(&post.content_type, "a signal")?,
                None => secrets::check_whole(&request.body.content_type, "the input of a child session")?,
            }
        }
        queue((track, instance), env, &reporter.timeline, (request.header, request.body), request.assigned)?;
    }
    Ok(())
}

fn check_lengths(request: &FromWorker) -> Result<(), Violation> {
    match request {
        FromWorker::Step { key, name, .. } | FromWorker::Call { key, name, .. }
            if key.len().max(name.len()) > limits::KEY_BYTES =>
        {
            Err(long_key())
        }
        FromWorker::Sleep { key, .. } | FromWorker::Listen { key, .. } if key.len() > limits::KEY_BYTES => {
            Err(long_key())
        }
        FromWorker::Call { labels, .. }
            if labels.len() > limits::LABELS
                || labels.iter().any(|(name, value)| name.len().max(value.len()) > limits::LABEL_BYTES) =>
        {
            Err(Violation::Frame("the labels of a child exceed the limits of a session's labels".to_owned()))
        }
        FromWorker::Call { sizes, .. }
            if sizes.keys().map(|family| family.len() + 1).sum::<usize>() > limits::KEY_BYTES =>
        {
            Err(long_sizes())
        }
        _ => Ok(()),
    }
}

fn queue(
    (track, instance): (&Track, &mut Instance),
    env: &Env,
    timeline: &Recorder,
    (request, input): (FromWorker, Payload),
    assigned: Option<String>,
) -> Result<(), Violation> {
    check_lengths(&request)?;
    match request {
        listen @ FromWorker::Listen { .. } => signals::accept(instance, env, listen, input)?,
        FromWorker::Receive { request, from, take } => {
            instance.receives.push(Receive::new(&env.network, request, from.as_deref(), take)?);
        }
        FromWorker::Sleep { request, key, ms, at, signature } => {
            let cause = Some(Cause::Timer { duration_ms: ms, at });
            instance.sleeps.push(Sleep { signature, ..Sleep::new(request, key, cause) });
        }
        FromWorker::Step {
            request,
            key,
            name,
            attempt,
            begin,
            compensates,
            grace_ms,
            timeout_ms,
            mut call,
            preview,
            limit,
            backoff,
        } => {
            let attempt = Attempt { key, name, number: attempt };
            let limited = limit.map(|limit| Limited::new(*limit, env)).transpose()?;
            let post = call.as_mut().map_or(Ok(None), |call| outgoing_signals::take(call, input))?;
            instance.steps.push(Step {
                request,
                sequel: backoff.map_or_default(|it| Sequel::of(&it, (track.role, &attempt), env)),
                attempt,
                position: track.progress.position,
                assigned,
                begin,
                compensates,
                grace_ms,
                timeout_ms,
                call,
                shown: timeline.arguments(preview.as_deref()),
                limited,
                post,
                granted: None,
                streamed: 0,
                is_straggling: false,
                queued_at: None,
                started: None,
                interest: <_>::default(),
                is_preempted: false,
                follows_abandoned: instance.has_abandoned_calls(),
                has_waited: false,
            });
        }
        FromWorker::Call {
            started,
            request,
            key,
            name,
            app,
            timeout_ms,
            sizes,
            trace,
            flow,
            labels,
            protected,
            mut signature,
            ..
        } => {
            let span = trace.and_then(|it| TraceContext::parse(&it.traceparent, &it.tracestate));
            let waits = [started.map(|it| (it, format!("{key}{STARTED_KEY}"))), request.map(|it| (it, key.clone()))];
            let [on_start, on_finish] = waits.clone().map(|wait| wait.map(|(_, key)| key));
            let (id, app) = (child_id(track, env, &name), excerpt(&app, limits::LABEL_BYTES));
            let detached = on_finish.is_none();
            let child = ChildRequest {
                app,
                id,
                input: child_input(input, env),
                timeout_ms,
                on_start,
                on_finish,
                detached,
                sizes,
                flow: Flow { key: bounded_key(&flow.key), fair_key: bounded_key(&flow.fair_key), ..flow },
                is_protected: protected,
                labels,
            };
            check_inheritance(&child, env)?;
            // The request that is answered last registers the child, so that a replay does so for as long as it waits.
            let mut cause = Some(Cause::Child(Box::new(child), span));
            for (request, own) in waits.into_iter().flatten().rev() {
                instance.sleeps.push(Sleep {
                    key: own,
                    is_child: true,
                    is_protected: protected || detached,
                    signature: signature.take(),
                    ..Sleep::new(request, key.clone(), cause.take())
                });
            }
        }
        _ => {}
    }
    Ok(())
}

/// Below feature level 13, the nodes of the previous release would show an input that the others omit.
fn child_input(mut input: Payload, env: &Env) -> Payload {
    if !env.rules.exact_errors {
        input.content_type = input.content_type.replace(CREDENTIAL, "");
    }
    input
}

/// The id of a child session. It begins with the parent's id, so that both are in the same namespace.
fn child_id(track: &Track, env: &Env, name: &str) -> SessionId {
    let mut id = format!("{}:{}:{name}", env.id, env.network.role_name(track.role));
    if track.progress.joined > 0 {
        id += &format!("~{}", track.progress.joined);
    }
    shortened(id)
}

/// The end of an id that is too long is replaced by a hash.
pub(super) fn shortened(mut id: String) -> SessionId {
    if id.len() > limits::ID_BYTES {
        let hash = blake3::hash(id.as_bytes()).to_hex();
        id.truncate(id.floor_char_boundary(limits::ID_BYTES - HASH_CHARACTERS));
        id += &hash[..HASH_CHARACTERS];
    }
    SessionId(id)
}

fn long_key() -> Violation {
    Violation::Frame(format!("the key of a step, timer or call exceeds {} bytes", limits::KEY_BYTES))
}

fn long_sizes() -> Violation {
    Violation::Frame(format!("the family names in the sizes of a child session exceed {} bytes", limits::KEY_BYTES))
}

fn check_inheritance(child: &ChildRequest, env: &Env) -> Result<(), Violation> {
    if child.overrides_inheritance() && !env.rules.inheritance {
        return Err(Violation::Frame("the `labels` and `fair_key` of a child need feature level 12".to_owned()));
    }
    Ok(())
}
