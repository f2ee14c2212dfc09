//! Maps the steps of a JSON-lines worker to journal records. A worker looks a step up by its key, while the journal records it at a
//! position among the role's events.
//!
//! Replay skips the body of a finished step, so nothing that the journal records may happen inside one. An idempotent step inside
//! another is therefore recorded as part of the outer one's outcome. If the worker does anything else before a step has a result, the
//! step is *left*: its outcome lacks its key. The worker may have caught an error, or the step may still run in another thread. The
//! next request or result under that key then gets a record of its own, which is numbered so that a rollback finds the records in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_launch::json_lines::Spec;
use rekindle_model::journal::Verdict;
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::{CallInfo, FromWorker};
use rekindle_wire::json_lines::{AgentLine, StepState};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::Outbox;
use super::inheritance::InheritedSteps;

/// The keys of the compensation journal are this and a number. A worker finds the journal's end by leaving such a step.
const JOURNAL_KEY: &str = "undoable ";
/// The number of keys for which a role remembers that their steps were left.
const MAX_LEFT_KEYS: usize = 1_024;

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
    /// The hashes of the keys without a result, oldest first, each with the number of its records.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    left: VecDeque<(String, u32)>,
    #[serde(default, skip_serializing_if = "InheritedSteps::is_empty")]
    pub(super) inherited: InheritedSteps,
    #[serde(skip)]
    has_passed_border: bool,
    /// The results of this round's steps.
    #[serde(skip)]
    known: Results,
    /// The keys for which the worker may write a result.
    #[serde(skip)]
    begun: BTreeSet<String>,
    #[serde(skip)]
    open: Option<Open>,
}

/// A worker's `step` line.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) key: String,
    pub(super) idempotent: bool,
    pub(super) thread: Option<u64>,
}

#[derive(Debug)]
struct Open {
    step: Request,
    request: u64,
    stage: Stage,
    /// The keys of the steps that have begun inside it.
    nested: BTreeSet<String>,
    results: Results,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Requested,
    /// The worker has already written the result, after the step was left.
    Late,
    Running,
    Abandoned,
    Recording,
    Leaving,
}

impl Steps {
    /// Whether a step's outcome is being written to the log.
    pub(super) fn is_recording(&self) -> bool {
        self.open.as_ref().is_some_and(|open| matches!(open.stage, Stage::Late | Stage::Recording | Stage::Leaving))
    }

    pub(super) fn is_running(&self) -> bool {
        self.open.as_ref().is_some_and(|open| open.stage == Stage::Running && !is_journal_key(&open.step.key))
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

    /// Whether the open step, if any, can stay open during this request.
    pub(super) fn admits(&self, step: &Request) -> bool {
        self.result(&step.key).is_some()
            || self.inherited.has_result(&step.key)
            || self.open.as_ref().is_none_or(|open| open.step.key == step.key)
            || self.is_nested(step)
    }

    /// Whether the open step, if any, can stay open during a result for this key.
    pub(super) fn admits_result(&self, key: &str) -> bool {
        self.open.as_ref().is_none_or(|open| open.step.key == key || open.nested.contains(key))
    }

    fn is_nested(&self, step: &Request) -> bool {
        let is_same_thread = |open: &Open| open.step.thread.zip(step.thread).is_none_or(|(one, other)| one == other);
        step.idempotent
            && !is_journal_key(&step.key)
            && self.is_running()
            && self.open.as_ref().is_some_and(is_same_thread)
    }

    fn result(&self, key: &str) -> Option<&RawValue> {
        let first = self.first.as_ref().filter(|_| !self.has_passed_border);
        let results = [self.open.as_ref().map(|open| &open.results), Some(&self.known), first];
        results.into_iter().flatten().find_map(|results| results.get(key)).map(|result| &**result)
    }

    /// Records that the worker continues without the open step's result. Returns whether there is such a step.
    pub(super) fn leave(&mut self, out: &mut Outbox) -> bool {
        let Some(open) = &mut self.open else { return false };
        if !is_journal_key(&open.step.key) {
            out.log("warning", format!("the role continues without a result of step `{}`", shown(&open.step.key)));
        }
        open.record(Stage::Leaving, out);
        true
    }

    /// Begins a step that [`Steps::admits`]. Returns whether the worker has to wait for the agent's reply.
    pub(super) fn begin(&mut self, step: Request, spec: &Spec, out: &mut Outbox) -> bool {
        // A replay skips the body of an open step, and finds this result in its outcome.
        let results = self.open.as_mut().map_or(&mut self.known, |open| &mut open.results);
        results.extend(self.inherited.take(&step.key));
        if let Some(result) = self.result(&step.key) {
            out.line(&AgentLine::Step { key: &step.key, state: StepState::Done, result: Some(result) });
            return false;
        }
        let Some(open) = &mut self.open else {
            self.ask(step, (Stage::Requested, Results::new()), spec, out);
            return true;
        };
        let is_retry = open.step.key == step.key;
        if is_retry {
            open.stage = Stage::Running;
        } else {
            open.nested.insert(step.key.clone());
        }
        self.permit(&step, is_retry, out);
        false
    }

    /// Requests the next record of a key.
    fn ask(&mut self, step: Request, (stage, results): (Stage, Results), spec: &Spec, out: &mut Outbox) {
        let request = out.next_request();
        let id = match self.times_left(&step.key) {
            0 => hash(&step.key),
            times => format!("{}+{times}", hash(&step.key)),
        };
        // The name may be cut short. A worker may use a key again in a later round, so the journal needs the round too.
        let unique = format!("{}.{}/{id}", self.round, self.taken);
        let claim = if spec.claims_by_key { id } else { unique.clone() };
        let idempotent = step.idempotent;
        let call = CallInfo { digest: Some(String::new()), request: Some(claim), idempotent, ..CallInfo::default() };
        let header = FromWorker::Step {
            request,
            key: unique,
            name: excerpt(&step.key, limits::LABEL_BYTES / 2),
            attempt: 1,
            begin: !idempotent,
            compensates: None,
            grace_ms: spec.mode.and(Some(spec.grace_ms())),
            timeout_ms: None,
            call: Some(Box::new(call)),
            preview: None,
            limit: None,
            backoff: None,
        };
        out.frame(header, None);
        self.open = Some(Open { step, request, stage, nested: BTreeSet::new(), results });
    }

    /// Tells the worker to perform a step, or to look its outcome up.
    fn permit(&mut self, step: &Request, may_have_run: bool, out: &mut Outbox) {
        let may_have_run = may_have_run || self.inherited.is_in_doubt(&step.key);
        let is_unknown = !step.idempotent && (may_have_run || self.times_left(&step.key) > 0);
        let state = if is_unknown { StepState::Unknown } else { StepState::New };
        out.line(&AgentLine::Step { key: &step.key, state, result: None });
        self.begun.insert(step.key.clone());
    }

    /// Called when the agent permits the step to run. Returns whether the worker has to wait for a further reply.
    pub(super) fn run(&mut self, unknown: bool, out: &mut Outbox) -> bool {
        let Some(open) = &mut self.open else { return false };
        if open.stage == Stage::Late {
            open.record(Stage::Recording, out);
            return true;
        }
        open.stage = Stage::Running;
        let step = open.step.clone();
        self.permit(&step, unknown, out);
        false
    }

    /// Completes the requested step with an operator's result. The worker then gets it like a recorded one.
    pub(super) fn supply(&mut self, result: &str, out: &mut Outbox) -> Result<(), String> {
        let Some(open) = &mut self.open else { return Ok(()) };
        // The result has to fit on one line, and JSON has line breaks only between its tokens.
        let result = RawValue::from_string(result.replace(['\n', '\r'], " ")).map_err(|error| error.to_string())?;
        open.results.insert(open.step.key.clone(), result);
        open.record(open.stage, out);
        Ok(())
    }

    /// A step stays open after an error, so that the next instance finds it interrupted if the error ends the worker.
    pub(super) fn abandon(&mut self, key: &str) {
        self.begun.remove(key);
        self.open.iter_mut().filter(|open| open.step.key == key).for_each(|open| open.stage = Stage::Abandoned);
    }

    /// Records a result that [`Steps::admits_result`]. Returns whether the worker has to wait for the agent's reply.
    pub(super) fn complete(
        &mut self,
        key: String,
        result: Box<RawValue>,
        spec: &Spec,
        out: &mut Outbox,
    ) -> Result<bool, String> {
        if !self.begun.remove(&key) {
            return Err(format!("wrote a result for step `{}`, which it had not begun", shown(&key)));
        }
        let Some(open) = &mut self.open else {
            let results = Results::from([(key.clone(), result)]);
            self.ask(Request { key, idempotent: false, thread: None }, (Stage::Late, results), spec, out);
            return Ok(true);
        };
        open.results.insert(key.clone(), result);
        if open.step.key != key {
            out.line(&AgentLine::Remembered { key: &key });
            return Ok(false);
        }
        open.record(Stage::Recording, out);
        Ok(true)
    }

    /// Called when the step's outcome is durable, whether this instance or an earlier one reported it. Returns whether the worker has to
    /// wait for a further reply.
    pub(super) fn conclude(
        &mut self,
        outcome: &RawValue,
        is_replayed: bool,
        spec: &Spec,
        out: &mut Outbox,
    ) -> Result<bool, String> {
        let Some(Open { step, stage, results: own, .. }) = self.open.take() else { return Ok(false) };
        let results: Results =
            serde_json::from_str(outcome.get()).map_err(|_| "has a step of another kind of worker")?;
        let (key, has_result) = (&step.key, results.contains_key(&step.key));
        self.count_record(key, has_result);
        for key in results.keys() {
            self.inherited.forget(key);
        }
        self.known.extend(results);
        match stage {
            Stage::Requested if has_result => {
                out.line(&AgentLine::Step { key, state: StepState::Done, result: self.result(key) });
            }
            _ if has_result => out.line(&AgentLine::Remembered { key }),
            // The recorded run has continued from here. The journal's reader needs the truth even if its replay then differs.
            Stage::Requested if is_replayed && !is_journal_key(key) => self.permit(&step, true, out),
            Stage::Requested | Stage::Late => {
                self.ask(step, (stage, own), spec, out);
                return Ok(true);
            }
            Stage::Running | Stage::Abandoned | Stage::Recording | Stage::Leaving => {}
        }
        Ok(false)
    }

    fn times_left(&self, key: &str) -> u32 {
        let hash = hash(key);
        self.left.iter().find(|(its, _)| *its == hash).map_or(0, |(_, times)| *times)
    }

    fn count_record(&mut self, key: &str, has_result: bool) {
        let times = self.times_left(key);
        let hash = hash(key);
        self.left.retain(|(its, _)| *its != hash);
        self.left.extend((!has_result).then_some((hash, times + 1)));
        self.left.drain(..self.left.len().saturating_sub(MAX_LEFT_KEYS));
    }
}

impl Open {
    /// Reports the results so far as the step's outcome.
    fn record(&mut self, stage: Stage, out: &mut Outbox) {
        self.stage = stage;
        let header = FromWorker::Complete {
            request: self.request,
            outcome: Verdict::Ok,
            error: None,
            content_type: Some(JSON.to_owned()),
            preview: None,
            failure: None,
            unkeyed: false,
            early: None,
        };
        out.frame(header, to_raw_value(&std::mem::take(&mut self.results)).ok().as_deref());
    }
}

fn is_journal_key(key: &str) -> bool {
    key.strip_prefix(JOURNAL_KEY).is_some_and(|number| number.parse::<u64>().is_ok())
}

fn hash(key: &str) -> String {
    format!("{:.32}", blake3::hash(key.as_bytes()).to_hex())
}

fn shown(key: &str) -> String {
    excerpt(key, limits::NAME_BYTES)
}
