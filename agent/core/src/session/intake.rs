//! Checks the frames of a role's instance as they arrive, and queues its actions and requests.

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::report::{Record, StopNote};
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{FILE_CHECKPOINT, FromWorker, credit_cost};
use rekindle_wire::matching::CLOCK_MEMO;
use serde_json::json;

use super::stopping;
use crate::interactions::matching::shown::Comparison;
use crate::interactions::matching::shown_values::Value;
use crate::interactions::matching::{forecasts, memos};
use crate::interactions::steps::grades::Graded;
use crate::interactions::steps::heartbeats;
use crate::interactions::stopping::{abandonment, compensations};
use crate::interactions::waits::native_timers::{self, DueTimers};
use crate::interactions::waits::signals;
use crate::interactions::{Action, CallLog, Cancel, Completion, Instance, StepTag, requests, secrets};
use crate::journal::{Env, Reporter, Track, Violation};
use crate::supervisor::{Lifecycle, Role};

/// An SDK that respects its credit stays far below this, even with bodies of the largest size.
const MAX_BACKLOG_BYTES: usize = 1 << 30;
/// The memory that a queued frame is assumed to take, apart from its body and its text.
const FRAME_BYTES: usize = 1 << 10;

/// Stops an instance that keeps sending while its earlier frames cannot be processed.
fn check_backlog(instance: &mut Instance, header: &FromWorker, body: &Bytes) -> Result<(), Violation> {
    let earlier = if instance.actions.is_empty() { 0 } else { instance.backlog_bytes };
    let text = if let FromWorker::Log { text, .. } = header { text.len() } else { 0 };
    instance.backlog_bytes = earlier + FRAME_BYTES + text + body.len();
    if instance.backlog_bytes > MAX_BACKLOG_BYTES && !matches!(header, FromWorker::Complete { .. }) {
        return Err(Violation::Frame(format!(
            "it sent more than {} MiB without waiting for credit",
            MAX_BACKLOG_BYTES >> 20
        )));
    }
    Ok(())
}

/// Handles a frame other than `failed` and `aborted`.
pub(super) fn accept(
    role: &mut Role,
    track: &mut Track,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    header: FromWorker,
    data: Bytes,
) -> Result<(), Violation> {
    if let FromWorker::Heartbeat { request, json } = header {
        return heartbeats::accept((&*track, &role.instance), (request, json), env, reporter, calls);
    }
    stopping::record_before(&header, role, track, reporter);
    let instance = &mut role.instance;
    // The copies of a replicated role send their memos at any time, so one must not end its idleness.
    if matches!(header, FromWorker::Memo { .. }) && role.lifecycle == Lifecycle::Running {
        if matches!(&header, FromWorker::Memo { key, .. } if key.starts_with(CLOCK_MEMO)) {
            check_backlog(instance, &header, &data)?;
            instance.actions.push_back(Action::Reading(Box::new(header)));
            return Ok(());
        }
        return memos::accept((track, &mut instance.matcher), env, reporter, calls, header);
    }
    instance.has_shown_edition = true;
    if let FromWorker::Drawn(drawn) = header {
        if role.lifecycle == Lifecycle::Running {
            check_backlog(instance, &header, &data)?;
            instance.actions.push_back(Action::Draw(drawn));
        }
        return Ok(());
    }
    match header {
        FromWorker::Idle { seen } => instance.outbox.set_idle(Some(seen)),
        FromWorker::Stalled { seen } => instance.outbox.set_stalled(seen, track.recorded().is_some()),
        _ => instance.outbox.set_idle(None),
    }
    instance.spent += credit_cost(&header, &data);
    if env.spec.is_attached() {
        check_backlog(instance, &header, &data)?;
    }
    if let FromWorker::Undone { key } = &header {
        calls.note_undone(track.role, key, reporter);
        return Ok(());
    }
    // A restart can take back the abandonment of a step, but not the cancellation of a child.
    let is_undone_by_restart = matches!(header, FromWorker::Withdraw { .. });
    if !is_undone_by_restart
        && !matches!(
            header,
            FromWorker::Idle { .. }
                | FromWorker::Stalled { .. }
                | FromWorker::Elapse { .. }
                | FromWorker::Log { .. }
                | FromWorker::Stream { .. }
                | FromWorker::Complete { .. }
                | FromWorker::Unreceived { .. }
                | FromWorker::Abandon { attempt: 1.., .. }
                | FromWorker::Abandon { grace_ms: None, .. }
        )
    {
        instance.failed_steps.clear();
    }
    // These refer to the requests before them.
    let refers_back = matches!(
        header,
        FromWorker::Checkpoint { .. }
            | FromWorker::Withdraw { .. }
            | FromWorker::Abandon { .. }
            | FromWorker::Unreceived { .. }
            | FromWorker::Stopped
            | FromWorker::Elapse { optional: false, .. }
    );
    if instance.matcher.held() > 0 && refers_back {
        requests::settle((track, instance), env, reporter, calls)?;
    }
    if role.lifecycle == Lifecycle::Running && instance.cancel != Cancel::Sent {
        Comparison { track, instance, env, reporter, calls }.precede(&header)?;
    }
    let pending = instance.pending();
    dispatch(role, track, env, reporter, calls, header, data)?;
    stopping::note_crossing(&mut role.instance, pending);
    Ok(())
}

/// Handles a frame about a stop, or about a caller that has stopped waiting.
fn accept_stop(
    role: &mut Role,
    track: &mut Track,
    env: &Env,
    (reporter, calls): (&mut Reporter, &mut CallLog),
    header: FromWorker,
) {
    match header {
        FromWorker::Abandon { key, attempt, grace_ms, interrupted, repeated } if key.len() <= limits::KEY_BYTES => {
            abandonment::abandon(
                (track, &mut role.instance),
                (&key, attempt, grace_ms),
                (interrupted, repeated),
                env,
                reporter,
                calls,
            );
        }
        FromWorker::Unreceived { key, untaken } if key.len() <= limits::KEY_BYTES => {
            let key = role.instance.matcher.key_of(&key);
            abandonment::note_loss((track, &mut role.instance), (&key, untaken), env, reporter, calls);
        }
        FromWorker::Rejoin { key, attempt } => {
            abandonment::rejoin((track, &mut role.instance), (&key, attempt), env, reporter, calls);
        }
        FromWorker::Omitted { name, error } => {
            let error = error.map(|it| excerpt(&it, limits::LABEL_BYTES));
            let note = Box::new(StopNote::Omitted { name: excerpt(&name, limits::NAME_BYTES), error });
            reporter.push_soon(Record::Stop { role: track.role, note }, env.now);
        }
        FromWorker::Compensable { orders, more } if role.instance.cancel == Cancel::Confirmed => {
            compensations::accept(&mut role.instance, orders, !more);
        }
        FromWorker::Stopped => stopping::confirm(role, track, env, reporter, calls),
        _ => {}
    }
}

/// Names an effect whose request has crossed `cancel`. It may be the start of a cleanup, which only the role's author can tell.
fn log_cancelled_step(
    (track, instance): (&Track, &mut Instance),
    header: &FromWorker,
    env: &Env,
    (reporter, calls): (&mut Reporter, &CallLog),
) {
    let FromWorker::Step { key, name, attempt: 1, call: Some(call), .. } = header else { return };
    let is_new = key.rsplit_once('/').is_some_and(|(step, _)| calls.call(track.role, step).is_none());
    if is_new && call.signature.is_some() && !call.readonly && track.recorded().is_none() {
        reporter.log(track.role, "warning", format!("step `{name}` was cancelled before it could run"), env);
        abandonment::name_preempted((track, instance), name, reporter);
    }
}

fn streamed(item: Payload) -> Result<Payload, Violation> {
    item.check_inline("a stream item")?;
    Ok(item)
}

fn stream_of_step(
    (track, instance): (&Track, &mut Instance),
    env: &Env,
    reporter: &mut Reporter,
    request: u64,
    item: Payload,
) -> Result<(), Violation> {
    if let Some(at) = instance.steps.find(StepTag::Request(request)) {
        secrets::check_whole(&item.content_type, "a stream item")?;
        let mut step = instance.steps.get_mut(at);
        reporter.stream(track.role, &step.attempt.key, step.streamed, Some(streamed(item)?), env);
        step.streamed += 1;
    }
    Ok(())
}

/// Records the frame, or queues it as an action or a request.
fn dispatch(
    role: &mut Role,
    track: &mut Track,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    header: FromWorker,
    data: Bytes,
) -> Result<(), Violation> {
    let instance = &mut role.instance;
    let payload = |content_type: Option<String>| Payload { content_type: content_type.unwrap_or_default(), data };
    let logged = |payload: Payload, what| payload.check(what).map(|()| payload);
    let action = match header {
        FromWorker::Complete { request, outcome, error, content_type, preview, failure, unkeyed, early } => {
            if unkeyed {
                calls.note_unkeyed_step(track.role, instance, request, env, reporter);
            }
            let outcome = Completion {
                facts: (outcome, failure.map(|miss| Graded::of(&miss, env.rules.grades))),
                value: payload(content_type),
                error: error.unwrap_or_default(),
                preview,
                seen_at: early.map(EntryTime),
            };
            return role.steps.complete((track, instance), env, reporter, calls, request, outcome);
        }
        FromWorker::Stream { step: Some(request), content_type } => {
            return stream_of_step((track, instance), env, reporter, request, payload(content_type));
        }
        _ if role.lifecycle != Lifecycle::Running => return Ok(()),
        FromWorker::Cancelled if instance.cancel == Cancel::Sent => {
            instance.cancel = Cancel::Confirmed;
            role.repeats_logs = false;
            return Ok(());
        }
        // An instance that has ended without compensations does not answer `cancel`.
        FromWorker::Done { compensations, content_type, error }
            if instance.cancel != Cancel::Sent || !compensations =>
        {
            Action::Done { result: payload(content_type), compensations, error }
        }
        FromWorker::Log { level, text, .. } => Action::Log { level, text },
        _ if instance.cancel == Cancel::Sent => {
            log_cancelled_step((track, instance), &header, env, (reporter, calls));
            return Ok(());
        }
        // The role waits at this checkpoint to leave its process, which a replay would not do.
        FromWorker::Checkpoint { stopped: true, .. } if instance.stop.is_sent() => {
            role.restart_at(env.now);
            return Ok(());
        }
        FromWorker::Send { .. } | FromWorker::Checkpoint { .. }
            if instance.cancel == Cancel::Confirmed || instance.stop.is_sent() =>
        {
            return Ok(());
        }
        FromWorker::Abandon { .. }
        | FromWorker::Unreceived { .. }
        | FromWorker::Rejoin { .. }
        | FromWorker::Omitted { .. }
        | FromWorker::Compensable { .. }
        | FromWorker::Stopped => {
            accept_stop(role, track, env, (reporter, calls), header);
            return Ok(());
        }
        FromWorker::Elapse { timers, seen, optional } => {
            return native_timers::accept(instance, DueTimers { timers, seen, is_optional: optional });
        }
        FromWorker::Send { to, label, content_type, place, digest } => {
            requests::send((track.role, instance), env, (to, label, place), (payload(content_type), digest));
            return Ok(());
        }
        FromWorker::Output { content_type, digest } => {
            Action::Output(Value { payload: logged(payload(content_type), "an output")?, digest })
        }
        FromWorker::Stream { content_type, .. } => Action::Stream(streamed(payload(content_type))?),
        FromWorker::Checkpoint { content_type, local: true, .. } => Action::LocalCheckpoint(payload(content_type)),
        FromWorker::Checkpoint { content_type, stopped, .. } => {
            if let Some(relocation) = &mut instance.relocation {
                relocation.note_checkpoint(stopped);
            }
            let abandoned = std::mem::take(&mut instance.sleeps);
            role.schedule_checkpoint(env.now);
            let state = payload(content_type);
            // The frame's reader has checked the size of a file.
            let state = if state.content_type == FILE_CHECKPOINT { state } else { logged(state, "a checkpoint")? };
            Action::Checkpoint { state, abandoned }
        }
        request => return accept_request(role, track, env, (reporter, calls), request, payload(None).data),
    };
    role.instance.actions.push_back(action);
    Ok(())
}

/// Handles a frame that asks for a step, a timer, a child or a signal, or that concerns the session's clients.
fn accept_request(
    role: &mut Role,
    track: &mut Track,
    env: &Env,
    (reporter, calls): (&mut Reporter, &mut CallLog),
    header: FromWorker,
    data: Bytes,
) -> Result<(), Violation> {
    let instance = &mut role.instance;
    let payload = |content_type: Option<String>| Payload { content_type: content_type.unwrap_or_default(), data };
    let body = match &header {
        FromWorker::Call { content_type, .. } => {
            let input = payload(content_type.clone());
            input.check("the input of a child session")?;
            input
        }
        FromWorker::Listen { content_type, .. } => payload(content_type.clone()),
        FromWorker::Publish { content_type, digest, resumed } => {
            let has_resumed = *resumed;
            let value = Value { payload: payload(content_type.clone()), digest: *digest };
            signals::accept(instance, env, header, value.payload.clone())?;
            Comparison { track, instance, env, reporter, calls }.publish(value, has_resumed);
            return Ok(());
        }
        FromWorker::Reply { signal, error, mistyped, content_type, digest } => {
            let value = payload(content_type.clone());
            if !mistyped {
                let rejection = error.as_ref().map(|text| Payload::json(json!({"rejected": text}).to_string()));
                let shown = Value { payload: rejection.unwrap_or_else(|| value.clone()), digest: *digest };
                Comparison { track, instance, env, reporter, calls }.reply(*signal, &shown)?;
            }
            return signals::accept(instance, env, header, value);
        }
        FromWorker::Label { key, value } => {
            let label = (key.clone(), Value { payload: Payload::json(json!(value).to_string()), digest: None });
            signals::accept(instance, env, header, Payload::default())?;
            Comparison { track, instance, env, reporter, calls }.label(label);
            return Ok(());
        }
        FromWorker::Withdraw { .. }
        | FromWorker::DeadLetters { .. }
        | FromWorker::Expect { .. }
        | FromWorker::Unread { .. }
        | FromWorker::Callback { .. } => return signals::accept(instance, env, header, Payload::default()),
        FromWorker::Step { call: Some(call), .. } if call.marker => {
            requests::accept((track, instance), env, (reporter, calls), header, Payload::default())?;
            role.steps.mark((track, instance), env, reporter, calls);
            return Ok(());
        }
        &FromWorker::Step { request, .. } if header.is_foreseen() => {
            requests::accept((track, instance), env, (reporter, calls), header, Payload::default())?;
            return forecasts::verify(track, instance, request);
        }
        _ if header.post().is_some() => payload(None),
        _ => Payload::default(),
    };
    requests::accept((track, instance), env, (reporter, calls), header, body)
}
