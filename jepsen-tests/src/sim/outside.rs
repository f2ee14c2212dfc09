//! The world outside, which nothing rolls back, and what a process has to do there: a step after some of the messages that it
//! receives. The step is named after the message, so that it is the same one wherever the process comes to it after a failure.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use rekindle_session::worker_api::WorkerLine;
use serde_json::value::RawValue;

use super::invariants::steps;

/// One in this many messages of each channel causes a side effect.
const SIDE_EFFECT_ONE_IN: u32 = 3;

/// All side effects that were ever performed.
#[derive(Debug, Default)]
pub(super) struct ExternalSystem {
    /// By role and key, what came of it each time.
    done: BTreeMap<(RoleId, String), Vec<u64>>,
    /// By role and key, the result that a program has continued with.
    settled: BTreeMap<(RoleId, String), u64>,
    acts: u64,
    /// How often a process was told that a step was done, or that nobody knows.
    pub(super) remembered: u64,
    pub(super) unknown: u64,
}

/// How far a process is with its step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum StepProgress {
    #[default]
    None,
    Ahead(String),
    Asked(String),
    /// It is to do it; whether nobody has begun it before.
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
    /// What follows from a message of this peer, the first one of which has index 1.
    pub(super) fn after(peer: RoleId, index: u32) -> Self {
        if index.is_multiple_of(SIDE_EFFECT_ONE_IN) {
            StepProgress::Ahead(format!("{}/{index}", peer.0))
        } else {
            StepProgress::None
        }
    }

    /// Whether it waits for an answer.
    pub(super) fn waits(&self) -> bool {
        matches!(self, StepProgress::Asked(_) | StepProgress::Said(..))
    }

    /// Goes on; gives the line that belongs to that, if it has one.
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

    /// Takes an answer.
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

/// Whether it does no harm to do a step twice.
fn is_idempotent(key: &str) -> bool {
    key.ends_with(['0', '2', '4'])
}

impl ExternalSystem {
    /// Does something. Whoever is not the first asks before whether it was done.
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

    /// A program continues with this result.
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
