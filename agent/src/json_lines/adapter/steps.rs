//! The steps of a JSON-lines worker. A worker looks a step up by its key, while the journal records it at a position among the role's
//! events.
//!
//! Replay skips the body of a finished step, so nothing that the journal records may happen inside one. An idempotent step inside
//! another is therefore recorded as part of the outer one's outcome. No line can make a worker repeat an exception, so an abandoned
//! step ends the instance, and stays open for the next one.

use std::collections::BTreeMap;

use rekindle_launch::json_lines::Spec;
use rekindle_statemachine::apps::journal::Verdict;
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::JSON;
use rekindle_statemachine::printable::excerpt;
use rekindle_wire::frames::{CallInfo, FromWorker};
use rekindle_wire::json_lines::{AgentLine, StepState};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::Outbox;

/// The libraries' compensation journal begins with this step. It probes for results, which replay cannot repeat.
const COMPENSATION_KEY: &str = "undoable 1";

/// Step results by key. The outcome of a step is its own result and those of the steps inside it.
type Results = BTreeMap<String, Box<RawValue>>;

/// The step state, which a checkpoint stores in serialised form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Steps {
    /// Counts the borders and checkpoints that followed a step. A worker that resumes may repeat its border, which does not count.
    round: u64,
    /// The number of branches that the runtime has taken. A round that ended with such a branch has already used the next round's keys.
    taken: u64,
    /// The results of the steps before the first border or checkpoint, which a resumed worker reaches again.
    first: Option<Results>,
    #[serde(skip)]
    has_passed_border: bool,
    /// The results of this round's steps.
    #[serde(skip)]
    known: Results,
    #[serde(skip)]
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    key: String,
    request: u64,
    stage: Stage,
    inner: Results,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Requested,
    Running,
    Abandoned,
    Recording,
}

impl Steps {
    /// Whether a step's outcome is being written to the log.
    pub(super) fn is_recording(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.stage == Stage::Recording)
    }

    pub(super) fn request(&self) -> Option<u64> {
        self.open.as_ref().map(|open| open.request)
    }

    pub(super) fn note_taken(&mut self, taken: u64) {
        self.taken = taken;
    }

    /// Called wherever a checkpoint could be taken, so that an instance knows the same results whether or not it started there.
    pub(super) fn end_round(&mut self) {
        let known = std::mem::take(&mut self.known);
        self.round += u64::from(!known.is_empty());
        self.first.get_or_insert(known);
        self.has_passed_border = true;
    }

    /// Fails if a step is open.
    pub(super) fn check_closed(&self) -> Result<(), String> {
        let Some(Open { key, stage, .. }) = &self.open else { return Ok(()) };
        let key = shown(key);
        Err(if *stage == Stage::Abandoned {
            format!("continued after step `{key}` had failed; in an app, catch the error inside the step and return it")
        } else {
            format!("continued inside step `{key}`; in an app, a step may only log, publish and run idempotent steps")
        })
    }

    /// Begins a step. Returns whether the worker has to wait for the agent's reply.
    pub(super) fn begin(
        &mut self,
        key: String,
        idempotent: bool,
        spec: &Spec,
        out: &mut Outbox,
    ) -> Result<bool, String> {
        if key == COMPENSATION_KEY {
            return Err("uses `undo`, which an app never calls; remove it".to_owned());
        }
        let first = self.first.as_ref().filter(|_| !self.has_passed_border);
        let results = [self.open.as_ref().map(|open| &open.inner), Some(&self.known), first];
        if let Some(result) = results.iter().flatten().find_map(|results| results.get(&key)) {
            out.line(&AgentLine::Step { key: &key, state: StepState::Done, result: Some(result) });
            return Ok(false);
        }
        if self.open.as_ref().is_some_and(|open| idempotent && open.stage == Stage::Running && open.key != key) {
            out.line(&AgentLine::Step { key: &key, state: StepState::New, result: None });
            return Ok(false);
        }
        self.check_closed()?;
        let (request, name, begin) = (out.next_request(), excerpt(&key, limits::LABEL_BYTES / 2), !idempotent);
        // The name may be cut short. A worker may use a key again in a later round, so the journal needs the round too.
        let hash = format!("{:.32}", blake3::hash(key.as_bytes()).to_hex());
        let unique = format!("{}.{}/{hash}", self.round, self.taken);
        let claim = if spec.claims_by_key { hash } else { unique.clone() };
        let call = CallInfo { digest: Some(String::new()), request: Some(claim), idempotent, ..CallInfo::default() };
        out.frame(
            FromWorker::Step {
                request,
                key: unique,
                name,
                attempt: 1,
                begin,
                compensates: None,
                grace_ms: None,
                timeout_ms: None,
                call: Some(Box::new(call)),
                preview: None,
                limit: None,
            },
            None,
        );
        self.open = Some(Open { key, request, stage: Stage::Requested, inner: Results::new() });
        Ok(true)
    }

    /// Called when the agent permits the step to run.
    pub(super) fn run(&mut self, unknown: bool, out: &mut Outbox) {
        if let Some(open) = &mut self.open {
            open.stage = Stage::Running;
            let state = if unknown { StepState::Unknown } else { StepState::New };
            out.line(&AgentLine::Step { key: &open.key, state, result: None });
        }
    }

    /// Completes the requested step with an operator's result. The worker then gets it like a recorded one.
    pub(super) fn supply(&mut self, result: &str, out: &mut Outbox) -> Result<(), String> {
        let Some(key) = self.open.as_ref().map(|open| open.key.clone()) else { return Ok(()) };
        // The result has to fit on one line, and JSON has line breaks only between its tokens.
        let result = RawValue::from_string(result.replace(['\n', '\r'], " ")).map_err(|error| error.to_string())?;
        self.complete(&key, result, out)?;
        self.open.iter_mut().for_each(|open| open.stage = Stage::Requested);
        Ok(())
    }

    pub(super) fn abandon(&mut self, key: &str) {
        self.open.iter_mut().filter(|open| open.key == key).for_each(|open| open.stage = Stage::Abandoned);
    }

    /// Records a step's result. Returns whether the worker has to wait for the agent's reply.
    pub(super) fn complete(&mut self, key: &str, result: Box<RawValue>, out: &mut Outbox) -> Result<bool, String> {
        let not_begun = || format!("wrote a result for step `{}`, which it had not begun", shown(key));
        let open = self.open.as_mut().ok_or_else(not_begun)?;
        open.inner.insert(key.to_owned(), result);
        if open.key != key {
            out.line(&AgentLine::Remembered { key });
            return Ok(false);
        }
        open.stage = Stage::Recording;
        let (request, content_type) = (open.request, Some(JSON.to_owned()));
        let header = FromWorker::Complete {
            request,
            outcome: Verdict::Ok,
            error: None,
            content_type,
            preview: None,
            failure: None,
            unkeyed: false,
            early: None,
        };
        out.frame(header, to_raw_value(&std::mem::take(&mut open.inner)).ok().as_deref());
        Ok(true)
    }

    /// Called when the step's outcome is durable, whether this instance or an earlier one reported it.
    pub(super) fn conclude(&mut self, outcome: &RawValue, out: &mut Outbox) -> Result<(), String> {
        let Some(Open { key, stage, .. }) = &self.open.take() else { return Ok(()) };
        let results: Results =
            serde_json::from_str(outcome.get()).map_err(|_| "has a step of another kind of worker")?;
        out.line(&if *stage == Stage::Requested {
            AgentLine::Step { key, state: StepState::Done, result: results.get(key).map(|result| &**result) }
        } else {
            AgentLine::Remembered { key }
        });
        self.known.extend(results);
        Ok(())
    }
}

fn shown(key: &str) -> String {
    excerpt(key, limits::NAME_BYTES)
}
