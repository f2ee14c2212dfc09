//! Records a role's steps: side effects that run at most once per key.
//!
//! Invariants
//! * while a key is recorded, only one request for it, with its duplicates, is answered with [`Step::New`];
//! * a result is kept until the stable line has passed the position where the role got it or last asked for it, so no
//!   failure rolls the role back to before that;
//! * of the steps without a result that the line has passed, the newest [`limits::OPEN_STEPS`] are kept: a worker that
//!   retries one of them after an exception learns that its outcome is unknown;
//! * a step that a failure undid is kept past the line. At the limit, the older half of those is deleted.

use rekindle_model::ids::Incarnation;
use rekindle_model::import::SavedStep;
use rekindle_model::reply::{Rejection, Step};
use rekindle_model::shared::{Shared, SharedMap};
use serde::{Deserialize, Serialize};

use crate::limits;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Steps {
    known: SharedMap<String, Shared<StepRecord>>,
    /// The total size of all results.
    bytes: usize,
}

/// Identifies a request to begin a step. Later requests compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StepRequest {
    pub(crate) incarnation: Incarnation,
    /// Numbers each process's requests from 1.
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StepRecord {
    /// The last request for the step before it had a result.
    asked: StepRequest,
    /// Whether an earlier request had already begun the step.
    begun_before: bool,
    /// JSON text.
    result: Option<Vec<u8>>,
    /// The role's position when it last asked for the step or reported its result. `None` after a rollback to before that position.
    settled: Option<u64>,
}

impl Steps {
    /// Replies to a process that is about to run a step at this position. A duplicate request gets the same reply.
    pub(crate) fn begin(&mut self, key: &str, asked: StepRequest, position: u64) -> Result<Step, Rejection> {
        let key = key.to_owned();
        if let Some(known) = self.known.get_mut(&key) {
            let known = known.to_mut();
            if let Some(result) = &known.result {
                known.settled = known.settled.max(Some(position));
                return Ok(Step::Done(result.clone()));
            }
            known.begun_before |= known.asked != asked;
            known.asked = known.asked.max(asked);
            return Ok(if known.begun_before { Step::Unknown } else { Step::New });
        }
        if key.len() > limits::STEP_KEY_BYTES {
            return Err(Rejection::limit("bytes of the key of a step", limits::STEP_KEY_BYTES));
        }
        self.evict_if_full(asked.incarnation)?;
        self.known.insert(key, Shared::new(StepRecord { asked, begun_before: false, result: None, settled: None }));
        Ok(Step::New)
    }

    /// Records a step's result. Only the process that asked last may report it. `position` is the role's position,
    /// unless the process has been replaced.
    pub(crate) fn end(
        &mut self,
        key: &str,
        incarnation: Incarnation,
        result: &[u8],
        position: Option<u64>,
    ) -> Result<(), Rejection> {
        if result.len() > limits::STEP_RESULT_BYTES {
            return Err(Rejection::limit("bytes of the result of a step", limits::STEP_RESULT_BYTES));
        }
        // If the step is unknown or has a result, this is a duplicate report.
        let Some(known) = self.known.get_mut(&key.to_owned()).filter(|known| known.result.is_none()) else {
            return Ok(());
        };
        let current = known.asked.incarnation;
        if current != incarnation {
            return Err(Rejection::StaleIncarnation { current, named: incarnation });
        }
        let known = known.to_mut();
        (known.result, known.settled) = (Some(result.to_vec()), position);
        self.bytes += result.len();
        Ok(())
    }

    /// Rolls back to this position. A result obtained exactly there counts as undone too, since the restored state may
    /// lack it.
    pub(crate) fn undo(&mut self, position: u64) {
        for key in self.keys(|known| known.settled >= Some(position)) {
            if let Some(known) = self.known.get_mut(&key) {
                known.to_mut().settled = None;
            }
        }
    }

    /// Deletes the steps that no rollback to `stable` or later can repeat.
    pub(crate) fn forget_before(&mut self, stable: u64) {
        let passed = |known: &StepRecord| known.settled.is_some_and(|settled| settled < stable);
        for key in self.keys(|known| passed(known) && known.result.is_some()) {
            self.forget(&key);
        }
        let open = self.known.iter().filter(|(_, known)| passed(known));
        let mut open: Vec<(StepRequest, &String)> = open.map(|(key, known)| (known.asked, key)).collect();
        if let Some(excess @ 1..) = open.len().checked_sub(limits::OPEN_STEPS) {
            open.sort_unstable();
            let expired: Vec<String> = open[..excess].iter().map(|&(_, key)| key.clone()).collect();
            for key in &expired {
                self.forget(key);
            }
        }
    }

    /// Records the position at which a step was begun, so that it expires even if it never gets a result.
    pub(crate) fn note_position(&mut self, key: &str, position: u64) {
        if let Some(known) = self.known.get_mut(&key.to_owned()).filter(|known| known.settled < Some(position)) {
            known.to_mut().settled = Some(position);
        }
    }

    /// All remembered steps, for a snapshot of the session.
    pub(crate) fn saved(&self) -> impl Iterator<Item = SavedStep> + '_ {
        self.known.iter().map(|(key, known)| SavedStep { key: key.clone(), result: known.result.clone() })
    }

    /// The steps of a role that starts from a snapshot. They count as undone by a rollback to that snapshot.
    pub(crate) fn inherit(saved: &[SavedStep]) -> Result<Self, Rejection> {
        if saved.len() > limits::STEPS {
            return Err(Rejection::limit("steps of a role in a snapshot", limits::STEPS));
        }
        let mut steps = Steps::default();
        for (number, SavedStep { key, result }) in (1..).zip(saved) {
            let bytes = result.as_ref().map_or(0, Vec::len);
            if key.len() > limits::STEP_KEY_BYTES {
                return Err(Rejection::limit("bytes of the key of a step", limits::STEP_KEY_BYTES));
            }
            if bytes > limits::STEP_RESULT_BYTES {
                return Err(Rejection::limit("bytes of the result of a step", limits::STEP_RESULT_BYTES));
            }
            if steps.known.contains_key(key) {
                return Err(Rejection::invalid("the snapshot lists a step twice"));
            }
            let asked = StepRequest { incarnation: Incarnation(0), number };
            let known = StepRecord { asked, begun_before: true, result: result.clone(), settled: None };
            steps.known.insert(key.clone(), Shared::new(known));
            steps.bytes += bytes;
        }
        Ok(steps)
    }

    fn keys(&self, which: impl Fn(&StepRecord) -> bool) -> Vec<String> {
        self.known.iter().filter(|(_, known)| which(known)).map(|(key, _)| key.clone()).collect()
    }

    fn forget(&mut self, key: &String) {
        let known = self.known.remove(key);
        self.bytes -= known.and_then(|known| known.result.as_ref().map(Vec::len)).unwrap_or_default();
    }

    /// Frees capacity for another step if there is none. It takes linear time, and frees capacity for many.
    fn evict_if_full(&mut self, current: Incarnation) -> Result<(), Rejection> {
        if self.known.len() < limits::STEPS && self.bytes < limits::STEPS_BYTES {
            return Ok(());
        }
        let is_left = |known: &StepRecord| known.settled.is_none() && known.asked.incarnation < current;
        let left = self.known.iter().filter(|(_, known)| is_left(known));
        let mut left: Vec<(StepRequest, String)> = left.map(|(key, known)| (known.asked, key.clone())).collect();
        if left.is_empty() {
            return Err(Rejection::limit("steps of a role since the stable line", limits::STEPS));
        }
        left.sort();
        for (_, key) in &left[..left.len().div_ceil(2)] {
            self.forget(key);
        }
        Ok(())
    }

    /// Whether `bytes` equals the total size of the results.
    pub(crate) fn invariants_hold(&self) -> bool {
        self.bytes == self.known.values().filter_map(|known| known.result.as_ref()).map(Vec::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ask(incarnation: u64, number: u64) -> StepRequest {
        StepRequest { incarnation: Incarnation(incarnation), number }
    }

    #[test]
    fn steps_without_a_result_expire_behind_the_stable_line() {
        let mut steps = Steps::default();
        let last = limits::OPEN_STEPS as u64 + 50;
        for position in 1..=last {
            let key = position.to_string();
            assert_eq!(steps.begin(&key, ask(1, position), position), Ok(Step::New));
            steps.note_position(&key, position);
        }
        steps.forget_before(last + 1);
        assert_eq!(steps.known.len(), limits::OPEN_STEPS);
        assert_eq!(steps.begin(&last.to_string(), ask(1, last + 1), last + 1), Ok(Step::Unknown), "a retry");
    }

    #[test]
    fn inherited_steps_are_not_repeated() {
        let mut steps = Steps::default();
        for (number, key) in (1..).zip(["charged", "in doubt"]) {
            assert_eq!(steps.begin(key, ask(1, number), 3), Ok(Step::New));
        }
        assert_eq!(steps.end("charged", Incarnation(1), b"7", Some(3)), Ok(()));
        let mut steps = Steps::inherit(&steps.saved().collect::<Vec<_>>()).expect("valid steps");
        steps.forget_before(100);
        assert!(steps.invariants_hold());
        assert_eq!(steps.begin("charged", ask(1, 1), 100), Ok(Step::Done(b"7".to_vec())));
        assert_eq!(steps.begin("in doubt", ask(1, 2), 100), Ok(Step::Unknown));
    }

    #[test]
    fn only_one_request_may_run_a_step() {
        let mut steps = Steps::default();
        let mut begin = |asked| steps.begin("k", asked, 0);
        assert_eq!(begin(ask(1, 1)), Ok(Step::New));
        assert_eq!(begin(ask(1, 1)), Ok(Step::New), "the question comes again");
        assert_eq!(begin(ask(1, 2)), Ok(Step::Unknown), "the process asks once more");
        assert_eq!(begin(ask(2, 1)), Ok(Step::Unknown), "the next process asks");
        assert_eq!(begin(ask(2, 1)), Ok(Step::Unknown));
        assert_eq!(begin(ask(1, 1)), Ok(Step::Unknown), "an old question comes again");
        let late = steps.end("k", Incarnation(1), b"1", None);
        assert!(matches!(late, Err(Rejection::StaleIncarnation { .. })), "{late:?}");
        assert_eq!(steps.end("k", Incarnation(2), b"2", Some(0)), Ok(()));
        assert_eq!(steps.end("k", Incarnation(2), b"3", Some(0)), Ok(()), "the first result stands");
        assert_eq!(steps.begin("k", ask(3, 1), 0), Ok(Step::Done(b"2".to_vec())));
    }

    #[test]
    fn a_result_is_deleted_only_when_no_rollback_can_precede_it() {
        let mut steps = Steps::default();
        let done = |steps: &mut Steps, key: &str, incarnation, position| {
            assert_eq!(steps.begin(key, ask(incarnation, position), position), Ok(Step::New));
            assert_eq!(steps.end(key, Incarnation(incarnation), b"1", Some(position)), Ok(()));
        };
        (1..=4).for_each(|position| done(&mut steps, &position.to_string(), 1, position));
        assert_eq!(steps.begin("open", ask(1, 5), 1), Ok(Step::New));
        steps.forget_before(2);
        assert_eq!(steps.keys(|_| true), ["2", "3", "4", "open"]);
        // After the rollback, the role may reach the third step much later than before.
        steps.undo(3);
        steps.forget_before(100);
        assert_eq!(steps.keys(|_| true), ["3", "4", "open"]);
        assert_eq!(steps.begin("3", ask(2, 1), 150), Ok(Step::Done(b"1".to_vec())));
        steps.forget_before(151);
        assert_eq!(steps.keys(|_| true), ["4", "open"]);
        assert!(steps.invariants_hold());
    }

    #[test]
    fn at_the_limit_the_oldest_undone_steps_are_deleted_and_then_the_role_waits() {
        let mut steps = Steps::default();
        for number in 1..=limits::STEPS as u64 {
            let key = number.to_string();
            assert_eq!(steps.begin(&key, ask(1, number), number), Ok(Step::New));
            assert_eq!(steps.end(&key, Incarnation(1), b"1", Some(number)), Ok(()));
        }
        let full = steps.begin("one more", ask(1, 0), 0);
        assert!(matches!(full, Err(Rejection::Limit { .. })), "{full:?}");
        assert!(matches!(steps.begin("7", ask(1, 0), 7), Ok(Step::Done(_))), "what is known needs no room");
        let last = limits::STEPS as u64;
        steps.undo(last - 3);
        assert_eq!(steps.begin("one more", ask(2, 1), 0), Ok(Step::New));
        let left = steps.keys(|known| known.settled.is_none() && known.result.is_some());
        assert_eq!(left, [(last - 1).to_string(), last.to_string()]);
        assert!(steps.invariants_hold());
    }
}
