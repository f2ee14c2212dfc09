//! Sends the calls of `ctx.send_signal` and `ctx.cancel_child` to the cluster's nodes, which perform them, and turns their replies into the
//! outcomes of those steps.

use rekindle_model::ids::SessionId;
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::interactions::outgoing_signals::{OutgoingSignal, Receipt};
use rekindle_model::journal::Verdict;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::Refusal;
use rekindle_model::report::Record;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{CallInfo, PostInfo};
use rekindle_wire::outcomes::{Cause, Miss};
use serde_json::json;

use super::grades::Graded;
use super::verdicts::Completion;
use crate::journal::{Env, Reporter, Track, Violation, digest};

const REFUSAL: &str = "application/vnd.rekindle.refusal+json";
/// A signal to a full buffer fails after this many attempts.
const MAX_ATTEMPTS: u32 = 100;

/// The outgoing signal that a `step` frame asks for, with its body.
pub(crate) fn take(call: &mut CallInfo, body: Payload) -> Result<Option<Box<OutgoingSignal>>, Violation> {
    let Some(PostInfo { session, name, role, content_type }) = call.post.take().map(|post| *post) else {
        return Ok(None);
    };
    let (payload, role) = (Payload { content_type, data: body.data }, role.unwrap_or_default());
    payload.check_inline("the signal")?;
    // The ledger would run an opaque step again after its success, when its receipt is gone.
    if call.opaque || call.signature.as_ref().is_some_and(|it| it.opaque) {
        (call.request, call.opaque) = (Some(format!("{session}\n{role}\n{}", digest(&payload))), false);
    }
    let bounded = |text: &str| excerpt(text, limits::KEY_BYTES);
    let signal =
        name.map(|name| Delivery { role: bounded(&role), name: bounded(&name), payload, ..Delivery::default() });
    // A shortened id is still too long to name a session.
    let to = if session.len() > limits::KEY_BYTES { bounded(&session) } else { session };
    Ok(Some(Box::new(OutgoingSignal { to: SessionId(to), signal, ..OutgoingSignal::default() })))
}

/// Reports an outgoing signal. Its id has the parts of the step's idempotency key, in the form of a key that another member of a pool takes over.
pub(crate) fn send(
    post: &mut OutgoingSignal,
    (key, execution): (&str, &str),
    track: &Track,
    env: &Env,
    reporter: &mut Reporter,
) {
    let joined = Some(track.base().joined).filter(|it| *it > 0).map_or_default(|it| format!("{it:016x}"));
    let owner =
        if key.starts_with('@') { String::new() } else { format!("@{}@{joined}@", env.network.role_name(track.role)) };
    (post.id, post.number) = (format!("{owner}{key}@{execution}"), reporter.count());
    reporter.push_now(Record::OutgoingSignal(Box::new(post.clone())));
}

/// How the attempt with this number has ended.
pub(crate) fn completion(receipt: Receipt, attempt: u32) -> Completion {
    let (facts, value, error) = match receipt {
        Ok(number) => ((Verdict::Ok, None), Payload::json(number.to_string()), String::new()),
        Err(refusal) => {
            let retry = matches!(refusal, Refusal::QueueFull(_)) && attempt < MAX_ATTEMPTS;
            let (code, message) = match refusal {
                Refusal::UnknownSession(id) => {
                    ("UNKNOWN_SESSION", format!("no unfinished session `{id}` is within this session's reach"))
                }
                Refusal::QueueFull(why) => ("QUEUE_FULL", why),
                other => ("INVALID", other.to_string()),
            };
            let data = json!({"code": code, "message": message, "retry": retry}).to_string().into();
            // A refusal leaves no doubt.
            let miss = Graded::of(&Miss { cause: Cause::Terminal, retry, ..Miss::default() }, false);
            ((Verdict::Error, Some(miss)), Payload { content_type: REFUSAL.to_owned(), data }, message)
        }
    };
    Completion { facts, value, error, preview: None, seen_at: None }
}
