//! Compensates the steps that a role ran before a rollback and does not reach again after it.
//!
//! After a failure, a role may take a different path and never reach a step that it had already run. A compensable step
//! therefore records in advance the data needed to compensate it. The records are ordinary steps, whose results survive
//! every failure: `undoable 1`, `undoable 2` and so on form a journal of started and compensated steps. A new process
//! reads the entries written after the checkpoint from which it resumes.
//!
//! Invariants
//! * a step is journaled before it starts, and so is the decision to compensate it;
//! * compensation is final: if the role reaches the same key again, it runs a new step.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::worker::{Attempt, Worker};
use crate::{Error, json};

/// A step to compensate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undone {
    /// The step's key.
    pub key: String,
    /// The `about` value passed to [`Undoing::step`], which identifies the effect to compensate.
    pub about: Value,
    /// The step's result, or `None` if none was recorded, for example after a crash during the step. In that case,
    /// check whether the side effect happened.
    pub result: Option<Value>,
    /// [`Attempt::Unknown`] if an earlier attempt to compensate this step started but did not record its completion.
    pub attempt: Attempt,
}

/// The journal position and the unsettled steps at a checkpoint. Save it as part of that checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(u64, Vec<(u64, String, Value, u64)>);

/// Tracks a role's compensable steps since its last checkpoint.
#[derive(Debug, Default)]
pub struct Undoing {
    /// The last entry of the journal.
    last: u64,
    steps: BTreeMap<u64, Step>,
}

#[derive(Debug)]
struct Step {
    key: String,
    about: Value,
    /// The role's position when the step was journaled.
    at: u64,
    /// Whether this process has reached the step, so that it needs no compensation.
    stands: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Entry {
    Step { key: String, about: Value, at: u64 },
    Undoes { undoes: u64 },
}

/// Why reading a step yielded no result.
enum Unseen {
    /// No result has been recorded.
    Nothing,
    Failed(Error),
}

impl From<Error> for Unseen {
    fn from(error: Error) -> Self {
        Unseen::Failed(error)
    }
}

impl Undoing {
    /// Reads the journal from the mark saved in the checkpoint; pass the default mark if there is no checkpoint. Calls
    /// `undo` to finish any compensation that an earlier process left incomplete.
    pub fn begin<R: BufRead, W: Write, E: From<Error>>(
        worker: &mut Worker<R, W>,
        Mark(last, left): Mark,
        mut undo: impl FnMut(&Undone) -> Result<(), E>,
    ) -> Result<Self, E> {
        let step = |(number, key, about, at)| (number, Step { key, about, at, stands: false });
        let mut undoing = Undoing { last, steps: left.into_iter().map(step).collect() };
        while let Some(entry) = look(worker, &format!("undoable {}", undoing.last + 1), |_| Err(Unseen::Nothing))? {
            undoing.last += 1;
            match entry {
                Entry::Step { key, about, at } => {
                    undoing.steps.insert(undoing.last, Step { key, about, at, stands: false });
                }
                Entry::Undoes { undoes } => undoing.finish(worker, undoes, &mut undo)?,
            }
        }
        Ok(undoing)
    }

    /// Runs a step like [`Worker::step`], with compensation. If a failure rolls the role back to before the step, and
    /// the role then passes the same position without reaching the step again, [`settle`](Self::settle) compensates it.
    /// `about` is passed to the `undo` callback.
    pub fn step<R: BufRead, W: Write, T, E>(
        &mut self,
        worker: &mut Worker<R, W>,
        key: &str,
        about: &(impl Serialize + ?Sized),
        act: impl FnOnce(Attempt) -> Result<T, E>,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        let known = self.steps.iter_mut().find(|(_, step)| step.key == key);
        let number = if let Some((number, step)) = known {
            step.stands = true;
            *number
        } else {
            let failed = |source| Error::Encode { what: format!("the `about` value of step `{key}`"), source };
            json::check_readable(about).map_err(failed)?;
            let (about, at) = (serde_json::to_value(about).map_err(failed)?, worker.done());
            self.write(worker, &Entry::Step { key: key.to_owned(), about: about.clone(), at })?;
            self.steps.insert(self.last, Step { key: key.to_owned(), about, at, stands: true });
            self.last
        };
        // Wrap the result in a list, so that the empty list can mark a step that never started.
        let (result,) = worker.step(&format!("{key} {number}"), |attempt| act(attempt).map(|result| (result,)))?;
        Ok(result)
    }

    /// Calls `undo` for each step of an earlier process whose position this process has passed without reaching the
    /// step again. Call it before saving a checkpoint, and with `at_end` set when the role ends, which compensates all
    /// steps not reached again. Returns the mark to save in the checkpoint.
    pub fn settle<R: BufRead, W: Write, E: From<Error>>(
        &mut self,
        worker: &mut Worker<R, W>,
        at_end: bool,
        mut undo: impl FnMut(&Undone) -> Result<(), E>,
    ) -> Result<Mark, E> {
        self.steps.retain(|_, step| !step.stands);
        let passed = self.steps.iter().filter(|(_, step)| at_end || step.at < worker.done());
        for number in passed.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.write(worker, &Entry::Undoes { undoes: number })?;
            self.finish(worker, number, &mut undo)?;
        }
        let left = self.steps.iter().map(|(number, step)| (*number, step.key.clone(), step.about.clone(), step.at));
        Ok(Mark(self.last, left.collect()))
    }

    fn write<R: BufRead, W: Write>(&mut self, worker: &mut Worker<R, W>, entry: &Entry) -> Result<(), Error> {
        self.last += 1;
        // `begin` may have started this step when it probed for the journal's end. That had no effect, so ignore the attempt state.
        worker.step(&format!("undoable {}", self.last), |_| {
            serde_json::to_value(entry).map_err(|source| Error::Encode { what: "a journal entry".into(), source })
        })?;
        Ok(())
    }

    /// Compensates a step whose compensation has already been journaled.
    fn finish<R: BufRead, W: Write, E: From<Error>>(
        &mut self,
        worker: &mut Worker<R, W>,
        number: u64,
        undo: &mut impl FnMut(&Undone) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(Step { key, about, .. }) = self.steps.remove(&number) else { return Ok(()) };
        let step = format!("{key} {number}");
        // If the step never started, record the empty result, so that it never will.
        let result: Option<Vec<Value>> = look(worker, &step, |attempt| match attempt {
            Attempt::First => Ok(Vec::new()),
            Attempt::Unknown => Err(Unseen::Nothing),
        })?;
        let known = result.is_some();
        if result.as_ref().is_none_or(|result| !result.is_empty()) {
            let result = result.and_then(|result| result.into_iter().next());
            let mut undone = Undone { key, about, result, attempt: Attempt::First };
            worker.step(&format!("undo {number}"), |attempt| {
                undone.attempt = attempt;
                undo(&undone)
            })?;
        }
        if !known {
            worker.step(&step, |_| Ok::<_, Error>(Vec::<Value>::new()))?;
        }
        Ok(())
    }
}

/// Reads a step's result; `None` if none is recorded and `act` supplies none.
fn look<R: BufRead, W: Write, T: Serialize + DeserializeOwned>(
    worker: &mut Worker<R, W>,
    key: &str,
    act: impl FnOnce(Attempt) -> Result<T, Unseen>,
) -> Result<Option<T>, Error> {
    match worker.step(key, act) {
        Ok(result) => Ok(Some(result)),
        Err(Unseen::Nothing) => Ok(None),
        Err(Unseen::Failed(error)) => Err(error),
    }
}
