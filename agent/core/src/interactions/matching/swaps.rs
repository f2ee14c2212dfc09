//! Detects a replay that makes two recorded calls in the opposite order, so that each would get the other's result, where the journal has
//! no digests of their arguments.
//!
//! Only the journals and workers of release 0.4.0 (feature level 7) need this, so it is frozen.
//!
//! Steps of one name are numbered in the order of their calls. Arguments that merely differ in a replay, such as a timestamp, are allowed.

use std::collections::BTreeSet;

use rekindle_model::interactions::effects::{Call, Form};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{CallInfo, FromWorker};

use crate::journal::{Violation, digest, digests};

/// The names and argument digests of the recorded calls whose keys an instance has used for other calls.
#[derive(Debug, Default)]
pub(crate) struct Swaps(BTreeSet<(String, u64)>);

impl Swaps {
    /// `call_at` returns the recorded call with a key.
    pub(crate) fn check_frame<'a>(
        &mut self,
        (header, body): (&FromWorker, &Payload),
        call_at: impl Fn(&str) -> Option<&'a Call>,
    ) -> Result<(), Violation> {
        let unmatched = |key: &str, is_signed: bool| call_at(key).filter(|it| !is_signed || it.signature.is_none());
        match header {
            FromWorker::Step { call: Some(call), key, name, .. } if !call.marker => {
                let recorded = key.rsplit_once('/').and_then(|(step, _)| unmatched(step, call.signature.is_some()));
                self.check(name, call, recorded)
            }
            FromWorker::Call { key, app, sizes, signature, .. } => {
                let recorded = unmatched(key, signature.is_some()).filter(|it| it.form == Form::Full);
                let app = excerpt(app, limits::LABEL_BYTES);
                self.check_child(
                    &app,
                    || Some(digests::of_child(&app, sizes, body)),
                    recorded.and_then(|it| it.arguments),
                )
            }
            _ => Ok(()),
        }
    }

    /// `recorded` is the call that has the step's key.
    fn check(&mut self, name: &str, info: &CallInfo, recorded: Option<&Call>) -> Result<(), Violation> {
        let unordered = recorded.filter(|it| it.is_unordered());
        // A call with a value that cannot be encoded may have only `request`, which covers its other values.
        let digest_of = |call: &Call| if info.digest.is_some() { call.arguments } else { call.request };
        let text = info.digest.as_ref().or(info.request.as_ref().filter(|_| info.unordered));
        let text = text.filter(|_| unordered.is_some() || !self.0.is_empty());
        let Some(arguments) = text.map(|it| digest(&Payload::json(it.clone()))) else { return Ok(()) };
        if recorded.and_then(digest_of) == Some(arguments) {
            return Ok(());
        }
        if info.hashed && info.digest.is_some() && unordered.is_some_and(|it| it.arguments.is_some()) {
            return Err(Violation::divergence(format!(
                "it calls step `{name}` with other arguments than before; the order of a set differs between \
                 processes unless PYTHONHASHSEED is fixed, so iterate over `sorted(...)`"
            )));
        }
        if self.0.contains(&(name.to_owned(), arguments)) {
            return Err(Violation::divergence(format!(
                "it calls step `{name}` in another order than before, so one call has got the outcome of another; this \
                 happens if a task's exception does not recur, or if the order of a set varies; give each call its own step name"
            )));
        }
        self.0.extend(unordered.and_then(|it| Some((it.name.clone(), digest_of(it)?))));
        Ok(())
    }

    /// The same for a child, given the digests of its request and of the recorded one with its key.
    fn check_child(
        &mut self,
        app: &str,
        request: impl FnOnce() -> Option<u64>,
        recorded: Option<u64>,
    ) -> Result<(), Violation> {
        let request = (recorded.is_some() || !self.0.is_empty()).then(request).flatten();
        let Some(request) = request.filter(|it| Some(*it) != recorded) else { return Ok(()) };
        if self.0.contains(&(app.to_owned(), request)) {
            return Err(Violation::divergence(format!(
                "it calls the workflow `{app}` in another order than before, so one call has got the child of another; \
                 this happens if a task's exception does not recur, or if the order of a set varies; give each call its own `key`"
            )));
        }
        self.0.extend(recorded.map(|it| (app.to_owned(), it)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rekindle_model::interactions::effects::{Detail, StepDetail};

    use super::*;

    #[test]
    fn calls_without_a_digest_of_their_arguments_are_compared_by_their_requests() {
        let info =
            |request: &str| CallInfo { request: Some(request.to_owned()), unordered: true, ..CallInfo::default() };
        let request = Some(digest(&Payload::json("b".to_owned())));
        let detail = Detail::Step(StepDetail { is_unordered: true, ..StepDetail::default() });
        let recorded = Call { name: "charge".to_owned(), request, ..Call::new(detail) };
        let stops = [["a", "b"], ["b", "a"], ["b", "b"], ["a", "c"]].map(|[first, second]| {
            let mut swaps = Swaps::default();
            assert_eq!(swaps.check("charge", &info(first), Some(&recorded)), Ok(()));
            swaps.check("charge", &info(second), None).is_err()
        });
        assert_eq!(stops, [true, false, false, false]);
    }
}
