//! Converts a worker's request for a step, timer, signal or child session into a stored description of that call, by which the agent
//! recognises an equal call after a rollback.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::{Call, Detail, Form, Settlement, StepDetail};
use rekindle_model::interactions::inbox::{Note, callback_name, callback_names_in};
use rekindle_model::interactions::ledger::Deadline;
use rekindle_model::journal::BACKOFF_KEY;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::session::timeline::preview;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::INTENT_BYTES;

use crate::interactions::instance::{Cause, Sleep, Step};
use crate::journal::{Env, Recorder, Track, digest, digests};

/// The maximum length of a call's arguments in the reason for a pause.
const SHOWN_BYTES: usize = 256;

fn digest_of(text: String) -> u64 {
    digest(&Payload::json(text))
}

pub(crate) fn step(track: &Track, step: &Step, execution: String) -> Call {
    let detail = StepDetail {
        is_idempotent: step.is_idempotent(),
        has_compensation: step.is_compensable(),
        compensates: step.compensates,
        ..StepDetail::default()
    };
    let call = Call {
        form: Form::Full,
        name: step.attempt.name.clone(),
        arguments: step.call.as_ref().and_then(|it| it.digest.clone().map(digest_of)),
        shown: excerpt(&step.shown, SHOWN_BYTES),
        position: track.progress.position,
        execution,
        detail: Detail::Step(detail.clone()),
        ..Call::default()
    };
    let Some(info) = &step.call else { return call };
    let has_intent = call.has_compensation() && info.intent.len() <= INTENT_BYTES;
    Call {
        detail: Detail::Step(StepDetail {
            hidden: info.hidden.clone().map(digest_of),
            is_opaque: info.opaque,
            is_unordered: info.unordered,
            is_readonly: info.readonly && !call.has_compensation(),
            settlement: if has_intent { Settlement::of(info.intent.clone()) } else { Settlement::Closed },
            ..detail
        }),
        request: info.request.clone().map(digest_of),
        signature: info.signature.clone(),
        joined: info.portable.then_some(track.base().joined),
        callbacks: info.tokens.iter().take(limits::CALLBACKS).map(|token| callback_name(token)).collect(),
        ..call
    }
}

/// The worker's digest of a step whose signature is incomplete.
pub(crate) fn identity(step: &Step) -> Option<u64> {
    step.call.as_ref()?.identity.clone().map(digest_of)
}

/// `is_callback` returns whether the session has a callback of this name.
pub(crate) fn sleep(
    track: &Track,
    Sleep { call: key, signature, listen, .. }: &Sleep,
    cause: &Cause,
    env: &Env,
    timeline: &Recorder,
    is_callback: Option<impl Fn(&str) -> bool>,
) -> Call {
    let key = key.as_str();
    let own = |detail, name: &str, arguments| Call {
        name: name.to_owned(),
        arguments: Some(arguments),
        position: track.progress.position,
        signature: signature.clone(),
        ..Call::new(detail)
    };
    match cause {
        Cause::Timer { at: Some(at), .. } => own(Detail::Timer { deadline: None }, "date", *at),
        Cause::Timer { duration_ms, .. } => {
            own(Detail::Timer { deadline: None }, if key.ends_with(BACKOFF_KEY) { key } else { "" }, *duration_ms)
        }
        Cause::Signal(note) => {
            let about = listen.as_ref().and_then(|it| it.listener.about.as_ref()).filter(|_| signature.is_some());
            let shown = about.map_or_default(|it| timeline.arguments(Some(&preview(it, SHOWN_BYTES))));
            let detail = Detail::Wait { deadline: deadline(note, env) };
            Call { shown, ..own(detail, "", 0) }
        }
        Cause::Child(request, _) => {
            // The SDKs put the child's own key between the round and the occurrence.
            let own_key = key.split_once('/').and_then(|(_, rest)| rest.rsplit_once('/')).map_or(key, |(name, _)| name);
            let names = callback_names_in(&request.input.data);
            let mut target =
                serde_json::json!([own_key, request.flow.key, request.detached, request.on_start.is_some()])
                    .to_string();
            // The child reads its labels, so one with other labels is another child.
            if !request.labels.is_empty() {
                target += &serde_json::json!(request.labels).to_string();
            }
            let is_compared = track.is_exposed || signature.is_some();
            let shown = is_compared.then(|| format!("{}, {}", request.app, preview(&request.input, SHOWN_BYTES)));
            Call {
                form: Form::Full,
                shown: excerpt(&timeline.arguments(shown.as_deref()), SHOWN_BYTES),
                request: Some(digest_of(target)),
                callbacks: is_callback.map_or_default(|is_callback| {
                    names.filter(|name| is_callback(name)).take(limits::CALLBACKS).collect()
                }),
                ..own(
                    Detail::Child { started_as: None },
                    &request.id.0,
                    digests::of_child(&request.app, &request.sizes, &request.input),
                )
            }
        }
    }
}

/// The deadline of a wait with a timeout that begins now.
fn deadline(note: &Note, env: &Env) -> Option<Box<Deadline>> {
    let Note::Listen { listener, timeout_ms: Some(ms) } = note else { return None };
    let due = EntryTime(env.real_time().0.saturating_add(*ms));
    Some(Box::new(Deadline { wait: listener.digest(*ms), due, is_fixed: false }))
}
