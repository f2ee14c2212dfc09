//! Steps that are undone where a failure has undone what led to them.
//!
//! After a failure a role may take another way than before, and never come again to a step that it had done. So a step can say
//! beforehand what it is about. All that is written down with ordinary steps, whose results outlive every failure: `undoable 1`,
//! `undoable 2` and so on are a journal of what was begun, and of what was undone. A process reads what was written after the state
//! that it goes on from.
//!
//! Invariants
//! * a step is in the journal before it begins, and so is the decision to undo it;
//! * what is undone stays undone: if the role comes to that key again, it is another step.

use std::collections::BTreeMap;
use std::io::{BufRead, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::worker::{Attempt, Worker};
use crate::{Error, json};

/// A step that is to be undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undone {
    /// Its key.
    pub key: String,
    /// What was given with it, to know what there is to undo.
    pub about: Value,
    /// What came of it; `None` if nobody knows, because its process died in it: find out whether there is anything to undo.
    pub result: Option<Value>,
    /// Whether an earlier process has begun to undo it, and died before it could say so.
    pub attempt: Attempt,
}

/// What a process has to know of the steps before the state that it goes on from; to be saved with that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(u64, Vec<(u64, String, Value, u64)>);

/// The steps of a role that can be undone, since it saved its state last.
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
    /// How many events the role had done.
    at: u64,
    /// Whether this process has come to it.
    stands: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Entry {
    Step { key: String, about: Value, at: u64 },
    Undoes { undoes: u64 },
}

/// Why a look at a step gave no result.
enum Unseen {
    /// Nobody has said what came of it.
    Nothing,
    Failed(Error),
}

impl From<Error> for Unseen {
    fn from(error: Error) -> Self {
        Unseen::Failed(error)
    }
}

impl Undoing {
    /// Reads what was done since the state was saved that has this mark; the one of no state is the default. What was to be undone
    /// then is undone now, by `undo`.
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

    /// As [`Worker::step`], but what is done is undone if a failure takes the role back before it, and the role does not come to it again
    /// when it has done as much as then. `about` is for whoever undoes it.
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
            let failed = |source| Error::Encode { what: format!("what step `{key}` is about"), source };
            json::check_readable(about).map_err(failed)?;
            let (about, at) = (serde_json::to_value(about).map_err(failed)?, worker.done());
            self.write(worker, &Entry::Step { key: key.to_owned(), about: about.clone(), at })?;
            self.steps.insert(self.last, Step { key: key.to_owned(), about, at, stands: true });
            self.last
        };
        // A list, so that one that never began has a result of its own: none.
        let (result,) = worker.step(&format!("{key} {number}"), |attempt| act(attempt).map(|result| (result,)))?;
        Ok(result)
    }

    /// Undoes what earlier processes have done and this one has not come to again, though it has done more than they had then. To be
    /// called before the state is saved, and with `at_end` at the end of the role, where it comes to nothing any more. Gives the mark
    /// of the state.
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
        // The last question of a process that read the journal has begun this entry, and nothing else.
        worker.step(&format!("undoable {}", self.last), |_| {
            serde_json::to_value(entry).map_err(|source| Error::Encode { what: "an entry".into(), source })
        })?;
        Ok(())
    }

    /// Undoes a step, which the journal says is undone.
    fn finish<R: BufRead, W: Write, E: From<Error>>(
        &mut self,
        worker: &mut Worker<R, W>,
        number: u64,
        undo: &mut impl FnMut(&Undone) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(Step { key, about, .. }) = self.steps.remove(&number) else { return Ok(()) };
        let step = format!("{key} {number}");
        // It may never have begun, and does not begin any more.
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

/// What came of a step; `None` if nobody has said.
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
