//! Tracks a worker's pending requests about steps: side effects that the cluster lets run at most once for each key.

use std::collections::{BTreeMap, VecDeque};

use rekindle_statemachine::command::Reply;
use rekindle_statemachine::limits::{STEPS, STEPS_BYTES};

use super::load::Load;

/// Steps that must not be interrupted, by key, each with the worker's thread if it named one.
pub(crate) type Guarded = BTreeMap<String, Option<u64>>;

/// Step bookkeeping of one process.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// How many questions the process has asked.
    pub(crate) questions: u64,
    /// The cluster request of the front line.
    pub(crate) request: ClusterRequest,
    /// Steps that it was told to run and that have no result yet, each with the position at which it began.
    pub(crate) open: BTreeMap<String, u64>,
    /// It was told to run a step and has written nothing since.
    pub(crate) acts: bool,
    /// The open steps that are not idempotent and that it is still running.
    pub(crate) guarded: Guarded,
    /// Position and result size of its steps since the stable line: an estimate of what the cluster holds.
    recent: VecDeque<(u64, u64)>,
    recent_bytes: u64,
}

impl Steps {
    /// Whether the process is in the middle of one.
    pub(crate) fn are_busy(&self) -> bool {
        self.acts || self.request != ClusterRequest::None || self.guarded.values().any(Option::is_some)
    }

    /// The process has left a step, with or without a result.
    pub(crate) fn close(&mut self, key: &str) {
        self.open.remove(key);
        self.guarded.remove(key);
    }

    /// Counts a step that the cluster has recorded.
    pub(crate) fn count(&mut self, position: u64) {
        if self.recent.len() < STEPS {
            self.recent.push_back((position, 0));
        }
    }

    /// Counts a result that the cluster holds.
    pub(crate) fn count_result(&mut self, bytes: usize) {
        if let Some((_, last)) = self.recent.back_mut() {
            *last += bytes as u64;
            self.recent_bytes += bytes as u64;
        }
    }

    /// How close the steps since the stable line are to their limits.
    pub(crate) fn load(&self) -> Load {
        if self.request == ClusterRequest::Full {
            return Load::Full;
        }
        Load::of(self.recent.len() as u64, STEPS).max(Load::of(self.recent_bytes, STEPS_BYTES))
    }

    /// The stable line is here.
    pub(crate) fn release(&mut self, stable: u64) {
        while let Some((_, bytes)) = self.recent.pop_front_if(|(position, _)| *position < stable) {
            self.recent_bytes -= bytes;
        }
        // A worker that never reports abandoned steps leaves one behind for each exception.
        if self.open.len() > STEPS {
            self.open.retain(|key, position| *position >= stable || self.guarded.contains_key(key));
        }
    }
}

/// The state of a process's request to the cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum ClusterRequest {
    /// There is none.
    #[default]
    None,
    /// It is on its way.
    Asked,
    /// The answer has come.
    Answered(Reply),
    /// No more steps can be remembered before the stable line rises. Then it is asked again.
    Full,
}
