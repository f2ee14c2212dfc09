//! A model of external systems, which are never rolled back. A process runs a step there after some of the messages
//! that it receives. The step's key derives from the message, so it is the same when the process reaches it again after
//! a failure.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use rekindle_wire::json_lines::WorkerLine;
use serde_json::value::RawValue;

use super::invariants::steps;

/// One in this many messages of each channel causes a side effect.
const SIDE_EFFECT_ONE_IN: u32 = 3;

/// All side effects that were ever performed.
#[derive(Debug, Default)]
pub(super) struct ExternalSystem {
    /// The result of each execution, by role and key.
    done: BTreeMap<(RoleId, String), Vec<u64>>,
    /// By role and key, the result that a program has continued with.
    settled: BTreeMap<(RoleId, String), u64>,
    acts: u64,
    /// How often a step request returned a recorded result (`remembered`), or an unknown outcome (`unknown`).
    pub(super) remembered: u64,
    pub(super) unknown: u64,
}

/// The progress of a process through its current step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum StepProgress {
    #[default]
    None,
    Ahead(String),
    Asked(String),
    /// The process must run the step. The flag is set if this is the first attempt.
    Told(String, bool),
    Done(String, u64),
    Said(String, u64),
}

/// The status of a step, as a worker receives it.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepStatus<'a> {
    pub(super) state: &'a str,
    pub(super) result: Option<u64>,
}

impl StepProgress {
    /// The step, if any, that follows message `index` (1-based) from `peer`.
    pub(super) fn after(peer: RoleId, index: u32) -> Self {
        if index.is_multiple_of(SIDE_EFFECT_ONE_IN) {
            StepProgress::Ahead(format!("{}/{index}", peer.0))
        } else {
            StepProgress::None
        }
    }

    /// Whether the process is waiting for a reply.
    pub(super) fn waits(&self) -> bool {
        matches!(self, StepProgress::Asked(_) | StepProgress::Said(..))
    }

    /// Advances the step. Returns the line that the worker writes, if any.
    pub(super) fn act(&mut self, role: RoleId, outside: &mut ExternalSystem) -> Option<WorkerLine> {
        match std::mem::take(self) {
            StepProgress::Ahead(key) => {
                *self = StepProgress::Asked(key.clone());
                Some(WorkerLine::Step { idempotent: is_idempotent(&key), key, thread: None })
            }
            StepProgress::Told(key, first) => {
                let result = outside.act(role, &key, first);
                *self = StepProgress::Done(key, result);
                None
            }
            StepProgress::Done(key, result) => {
                *self = StepProgress::Said(key.clone(), result);
                Some(WorkerLine::Result {
                    key,
                    data: RawValue::from_string(result.to_string()).expect("a number is JSON"),
                })
            }
            other => {
                *self = other;
                None
            }
        }
    }

    /// Handles a reply.
    pub(super) fn hear(&mut self, role: RoleId, known: StepStatus<'_>, outside: &mut ExternalSystem) {
        *self = match (std::mem::take(self), known.state) {
            (StepProgress::Asked(key), "done") => {
                outside.remembered += 1;
                steps::check_result(role, &key, known.result, outside.results(role, &key));
                outside.settle(role, key, known.result.unwrap_or_default());
                StepProgress::None
            }
            (StepProgress::Asked(key), state) => {
                outside.unknown += u64::from(state == "unknown");
                StepProgress::Told(key, state == "new")
            }
            (StepProgress::Said(key, result), _) => {
                outside.settle(role, key, result);
                StepProgress::None
            }
            (other, state) => steps::nobody_asked(role, &other, state),
        };
    }
}

/// Whether a step is safe to run twice.
fn is_idempotent(key: &str) -> bool {
    key.ends_with(['0', '2', '4'])
}

impl ExternalSystem {
    /// Executes a step. Unless this is the first attempt, checks first whether it was already executed.
    fn act(&mut self, role: RoleId, key: &str, first: bool) -> u64 {
        let results = self.done.entry((role, key.to_owned())).or_default();
        if !first && let Some(result) = results.last() {
            return *result;
        }
        if !is_idempotent(key) {
            steps::check_act(role, key, results);
        }
        self.acts += 1;
        results.push(self.acts);
        self.acts
    }

    /// Records the result that a program continues with.
    fn settle(&mut self, role: RoleId, key: String, result: u64) {
        if let Some(before) = self.settled.get(&(role, key.clone())) {
            steps::check_same(role, &key, *before, result);
        }
        self.settled.insert((role, key), result);
    }

    fn results(&self, role: RoleId, key: &str) -> &[u64] {
        self.done.get(&(role, key.to_owned())).map_or(&[], Vec::as_slice)
    }
}
