//! Detects a replay that makes a recorded call under the key of another.
//!
//! Steps of one name are numbered in the order of their calls. Arguments that merely differ in a replay, such as a timestamp, are allowed.

use std::collections::BTreeSet;

use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::rollback::effects::Call;
use rekindle_wire::frames::CallInfo;

use crate::journal::digest;

/// The names and argument digests of the recorded calls whose keys an instance has used for other calls.
#[derive(Debug, Default)]
pub(crate) struct Swaps(BTreeSet<(String, u64)>);

impl Swaps {
    /// `recorded` is the call that has the step's key.
    pub(crate) fn check(&mut self, name: &str, info: &CallInfo, recorded: Option<&Call>) -> Result<(), String> {
        let unordered = recorded.filter(|it| it.is_unordered);
        let text = info.digest.as_ref().filter(|_| unordered.is_some() || !self.0.is_empty());
        let Some(arguments) = text.map(|it| digest(&Payload::json(it.clone()), true)) else { return Ok(()) };
        if recorded.is_some_and(|it| it.arguments == Some(arguments)) {
            return Ok(());
        }
        if info.hashed && unordered.is_some_and(|it| it.arguments.is_some()) {
            return Err(format!(
                "its replay differs: it calls step `{name}` with other arguments than before; the order of a set differs between \
                 processes unless PYTHONHASHSEED is fixed, so iterate over `sorted(...)`"
            ));
        }
        if self.0.contains(&(name.to_owned(), arguments)) {
            return Err(format!(
                "its replay differs: it calls step `{name}` in another order than before, so one call has got the outcome of another; this \
                 happens if a task's exception does not recur, or if the order of a set varies; give each call its own step name"
            ));
        }
        self.0.extend(unordered.and_then(|it| Some((it.name.clone(), it.arguments?))));
        Ok(())
    }

    /// The same for a child, given the digests of its request and of the recorded one with its key.
    pub(super) fn check_child(
        &mut self,
        app: &str,
        request: impl FnOnce() -> Option<u64>,
        recorded: Option<u64>,
    ) -> Result<(), String> {
        let request = (recorded.is_some() || !self.0.is_empty()).then(request).flatten();
        let Some(request) = request.filter(|it| Some(*it) != recorded) else { return Ok(()) };
        if self.0.contains(&(app.to_owned(), request)) {
            return Err(format!(
                "its replay differs: it calls the workflow `{app}` in another order than before, so one call has got the child of another; \
                 this happens if a task's exception does not recur, or if the order of a set varies; give each call its own `key`"
            ));
        }
        self.0.extend(recorded.map(|it| (app.to_owned(), it)));
        Ok(())
    }
}
