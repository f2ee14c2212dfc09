//! The steps of a JSON-lines worker. A worker names a step by its key, and the journal by its place among the role's events.
//!
//! Replay skips the body of a finished step, so nothing that the journal records may happen inside one. An idempotent step inside
//! another is therefore recorded as part of the outer one's outcome.

use std::collections::BTreeMap;

use rekindle_apps::frames::FromWorker;
use rekindle_session::worker_api::{StepState, SupervisorLine, WorkerLine};
use rekindle_statemachine::apps::journal::Verdict;
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::JSON;
use rekindle_statemachine::printable::excerpt;
use serde_json::value::{RawValue, to_raw_value};

use super::Outbox;

/// By key. The outcome of a step is its own result and those of the steps inside it.
type Results = BTreeMap<String, Box<RawValue>>;

#[derive(Debug, Default)]
pub(super) struct Steps {
    /// Since the last border or checkpoint. `None`: the worker left the step without a result.
    known: BTreeMap<String, Option<Box<RawValue>>>,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    key: String,
    request: u64,
    idempotent: bool,
    stage: Stage,
    /// The worker has given it up. That is recorded only when the worker goes on to something else, so a retry or a crash
    /// finds the step still open.
    is_abandoned: bool,
    inner: Results,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Requested,
    Running,
    /// The journal says that the worker gave it up, so it has to do that again.
    Replaying,
    Recording,
}

impl Steps {
    /// Whether an outcome is on its way to the log.
    pub(super) fn is_recording(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.stage == Stage::Recording)
    }

    pub(super) fn request(&self) -> Option<u64> {
        self.open.as_ref().map(|open| open.request)
    }

    /// Called wherever a checkpoint could be taken, so that an instance knows the same results whether or not it started there.
    pub(super) fn forget_results(&mut self) {
        self.known.clear();
    }

    /// Whether the line cannot belong to the open step.
    pub(super) fn is_left_by(&self, line: &WorkerLine) -> bool {
        self.open.as_ref().is_some_and(|open| match line {
            WorkerLine::Step { key, .. } => open.is_abandoned && *key != open.key,
            WorkerLine::Send { .. }
            | WorkerLine::Receive { .. }
            | WorkerLine::Output { .. }
            | WorkerLine::Border
            | WorkerLine::Checkpoint { .. } => true,
            _ => false,
        })
    }

    /// Closes an abandoned step. Returns whether the agent has to answer first.
    pub(super) fn leave(&mut self, out: &mut Outbox) -> Result<bool, String> {
        let Some(open) = &mut self.open else { return Ok(false) };
        if !open.is_abandoned {
            let key = shown(&open.key);
            return Err(format!("continued inside step `{key}`; first end the step with `result` or `abandon`"));
        }
        self.known.insert(open.key.clone(), None);
        if open.stage == Stage::Replaying {
            self.open = None;
            return Ok(false);
        }
        open.stage = Stage::Recording;
        let (request, error) = (open.request, Some("the worker abandoned it".to_owned()));
        out.frame(FromWorker::Complete { request, outcome: Verdict::Error, error, content_type: None }, None);
        Ok(true)
    }

    /// Returns whether the agent has to answer. `count` and `taken` make the key unique.
    pub(super) fn begin(
        &mut self,
        key: String,
        idempotent: bool,
        (count, taken): (&mut u64, u64),
        out: &mut Outbox,
    ) -> Result<bool, String> {
        let inner = self.open.as_ref().and_then(|open| open.inner.get(&key));
        if let Some(result) = inner.or_else(|| self.known.get(&key)?.as_ref()) {
            out.line(&SupervisorLine::Step { key: &key, state: StepState::Done, result: Some(result) });
            return Ok(false);
        }
        match &mut self.open {
            Some(open) if open.key == key => {
                open.is_abandoned = false;
                answer(&key, !idempotent, out);
            }
            Some(open) if !idempotent => {
                let (inner, outer) = (shown(&key), shown(&open.key));
                return Err(format!(
                    "began step `{inner}` while `{outer}` ran; in an app, only an idempotent step may"
                ));
            }
            Some(_) => answer(&key, false, out),
            None => {
                *count += 1;
                let (request, name) = (out.next_request(), excerpt(&key, limits::LABEL_BYTES / 2));
                let (unique, begin) = (format!("{count}.{taken}/{name}"), !idempotent);
                out.frame(FromWorker::Step { request, key: unique, name, attempt: 1, begin, compensates: None }, None);
                let (stage, inner) = (Stage::Requested, Results::new());
                self.open = Some(Open { key, request, idempotent, stage, is_abandoned: false, inner });
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The agent lets the step run.
    pub(super) fn run(&mut self, unknown: bool, out: &mut Outbox) {
        if let Some(open) = &mut self.open {
            open.stage = Stage::Running;
            answer(&open.key, !open.idempotent && (unknown || self.known.contains_key(&open.key)), out);
        }
    }

    pub(super) fn abandon(&mut self, key: &str) {
        self.open.iter_mut().filter(|open| open.key == key).for_each(|open| open.is_abandoned = true);
    }

    /// Returns whether the agent has to answer.
    pub(super) fn complete(&mut self, key: &str, result: Box<RawValue>, out: &mut Outbox) -> Result<bool, String> {
        let name = shown(key);
        let open =
            self.open.as_mut().ok_or_else(|| format!("wrote a result for step `{name}`, which it had not begun"))?;
        open.inner.insert(key.to_owned(), result);
        if open.key != key {
            out.line(&SupervisorLine::Remembered { key });
            return Ok(false);
        }
        if open.stage == Stage::Replaying {
            return Err(format!(
                "has a result for step `{name}`, which it abandoned before; catch the error inside the step and return it as the result"
            ));
        }
        (open.stage, open.is_abandoned) = (Stage::Recording, false);
        let (request, content_type) = (open.request, Some(JSON.to_owned()));
        let header = FromWorker::Complete { request, outcome: Verdict::Ok, error: None, content_type };
        out.frame(header, to_raw_value(&std::mem::take(&mut open.inner)).ok().as_deref());
        Ok(true)
    }

    /// The step's outcome is durable: the one that this instance has reported, or an earlier one's.
    pub(super) fn conclude(&mut self, verdict: Verdict, outcome: &RawValue, out: &mut Outbox) -> Result<(), String> {
        let Some(open) = self.open.take() else { return Ok(()) };
        let (key, is_replay) = (open.key.as_str(), open.stage == Stage::Requested);
        if verdict != Verdict::Ok {
            if is_replay {
                answer(key, !open.idempotent, out);
                self.open = Some(Open { stage: Stage::Replaying, ..open });
            }
            return Ok(());
        }
        let results: Results =
            serde_json::from_str(outcome.get()).map_err(|_| "has a step of another kind of worker")?;
        let result = results.get(key).map(|result| &**result);
        out.line(&if is_replay {
            SupervisorLine::Step { key, state: StepState::Done, result }
        } else {
            SupervisorLine::Remembered { key }
        });
        self.known.extend(results.into_iter().map(|(key, result)| (key, Some(result))));
        Ok(())
    }
}

fn answer(key: &str, unknown: bool, out: &mut Outbox) {
    let state = if unknown { StepState::Unknown } else { StepState::New };
    out.line(&SupervisorLine::Step { key, state, result: None });
}

fn shown(key: &str) -> String {
    excerpt(key, limits::NAME_BYTES)
}
