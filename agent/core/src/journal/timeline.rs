//! Collects the entries of a session's timeline, which shows its steps and messages to operators, until they are reported to the leader.

use std::collections::VecDeque;

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::{Attempt, Message, StepOutcome, Verdict};
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::timeline::{Entry, Kind, MODEL_CALL, ModelUsage, cut, preview};
use rekindle_protocol::image::RoleId;

use super::Track;

/// Of consecutive messages with no other record between them, only this many of the latest are reported, so that a fast exchange of
/// messages stays out of the log.
const MAX_PENDING_MESSAGES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    records_arguments: bool,
    pending: VecDeque<Entry>,
    omitted: u64,
}

impl Recorder {
    pub(crate) fn new(spec: &RevisionSpec) -> Self {
        Recorder { records_arguments: !spec.omits_arguments, ..Recorder::default() }
    }

    /// A worker's description of a step's arguments in parentheses, or nothing if it is not recorded.
    pub(crate) fn arguments(&self, preview: Option<&str>) -> String {
        let recorded = preview.filter(|_| self.records_arguments);
        recorded.map_or_default(|text| format!("({})", bounded(text)))
    }

    pub(crate) fn step_started(&mut self, track: &Track, attempt: &Attempt, shown: &str, now: EntryTime) {
        let arguments = shown.strip_prefix('(').and_then(|it| it.strip_suffix(')')).unwrap_or_default().to_owned();
        self.add(track, now, Kind::StepStarted { attempt: attempt.clone(), arguments });
    }

    pub(crate) fn result_supplied(&mut self, track: &Track, key: &str, now: EntryTime) {
        self.add(track, now, Kind::ResultSupplied { key: key.to_owned() });
    }

    /// `result` is the worker's description of a value that only its SDK can decode.
    pub(crate) fn step_ended(
        &mut self,
        track: &Track,
        started: Option<EntryTime>,
        outcome: &StepOutcome,
        result: Option<&str>,
    ) {
        let value = match (outcome.verdict, result) {
            (Verdict::Ok, None) => preview(&outcome.value, limits::PREVIEW_BYTES),
            (Verdict::Ok, Some(result)) => bounded(result),
            _ => cut(&outcome.error, limits::PREVIEW_BYTES),
        };
        let duration_ms = started.map_or(0, |started| outcome.time.0.saturating_sub(started.0));
        let kind = Kind::StepEnded { attempt: outcome.attempt.clone(), verdict: outcome.verdict, duration_ms, value };
        self.add(track, outcome.time, kind);
        if let Some(usage) = result.and_then(model_usage) {
            self.add(track, outcome.time, Kind::ModelUsed(usage));
        }
    }

    /// Records the start of a rollback's compensation, which runs outside the journal. Pass the result to [`Recorder::compensation_ended`].
    pub(crate) fn compensation_started(
        &mut self,
        track: &Track,
        attempt: Attempt,
        preview: Option<&str>,
        now: EntryTime,
    ) -> (Attempt, EntryTime) {
        let arguments = cut(preview.filter(|_| self.records_arguments).unwrap_or_default(), limits::PREVIEW_BYTES);
        self.add(track, now, Kind::StepStarted { attempt: attempt.clone(), arguments });
        (attempt, now)
    }

    pub(crate) fn compensation_ended(
        &mut self,
        track: &Track,
        (attempt, started): (Attempt, EntryTime),
        (verdict, error): (Verdict, Option<&str>),
        now: EntryTime,
    ) {
        let (duration_ms, value) =
            (now.0.saturating_sub(started.0), cut(error.unwrap_or_default(), limits::PREVIEW_BYTES));
        self.add(track, now, Kind::StepEnded { attempt, verdict, duration_ms, value });
    }

    /// The `copies` of a multicast share one entry.
    pub(crate) fn message(&mut self, track: &Track, to: RoleId, message: &Message, copies: usize, now: EntryTime) {
        let last = self.pending.back_mut().filter(|last| copies > 1 && last.role == track.role);
        if let Some(Entry { kind: Kind::Message { to: receivers, label, .. }, .. }) = last
            && *label == message.label
            && receivers.len() < copies
            && receivers.last() < Some(&to)
        {
            receivers.push(to);
            return;
        }
        if self.pending.len() >= MAX_PENDING_MESSAGES
            && let Some(oldest) = self.pending.iter().position(|entry| matches!(entry.kind, Kind::Message { .. }))
        {
            self.pending.remove(oldest);
            self.omitted += 1;
        }
        let payload = self.records_arguments.then(|| preview(&message.payload, limits::MESSAGE_PREVIEW_BYTES));
        let (label, payload) = (message.label.clone(), payload.unwrap_or_default());
        self.add(track, now, Kind::Message { to: vec![to], label, payload });
    }

    fn add(&mut self, track: &Track, time: EntryTime, kind: Kind) {
        self.pending.push_back(Entry { time, role: track.role, position: track.progress.position, kind });
    }

    /// The entries since the last call.
    pub(crate) fn take(&mut self) -> Option<Record> {
        self.pending.front()?;
        Some(Record::Timeline { entries: self.pending.drain(..).collect(), omitted: std::mem::take(&mut self.omitted) })
    }
}

fn bounded(preview: &str) -> String {
    cut(preview, if preview.starts_with(MODEL_CALL) { limits::MODEL_PREVIEW_BYTES } else { limits::PREVIEW_BYTES })
}

fn model_usage(preview: &str) -> Option<ModelUsage> {
    let call: serde_json::Value = serde_json::from_str(preview.strip_prefix(MODEL_CALL)?.strip_suffix('}')?).ok()?;
    let [input_tokens, output_tokens] = ["input_tokens", "output_tokens"].map(|key| call[key].as_u64().unwrap_or(0));
    Some(ModelUsage { calls: call["calls"].as_u64().unwrap_or(1), input_tokens, output_tokens })
}
