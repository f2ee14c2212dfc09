//! Handles a step that a role requests again after `session rewind`: it runs under its earlier idempotency key if it had failed, or it gets
//! the result that an operator has supplied.

use rekindle_model::interactions::effects::Displaced;
use rekindle_model::interactions::ledger::Disposition;
use rekindle_model::journal::{Attempt, Verdict};
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_wire::outcomes::Cause;

use super::rules::{Likeness, Request};
use crate::interactions::ledger::admission::continuation;
use crate::interactions::matching::acceptance;
use crate::interactions::steps::verdicts::Reported;
use crate::interactions::{CallLog, Decoding};
use crate::journal::Violation;

impl Request {
    fn retries(&self, earlier: &Displaced) -> bool {
        let has_its_key = self.key == earlier.key;
        if earlier.disposition == Some(Disposition::Supplied) && !has_its_key {
            return false;
        }
        match self.compare(earlier) {
            // A worker that sends neither cannot run a step under another key.
            Likeness::Equal => has_its_key || self.call.request.is_some() || self.call.signature.is_some(),
            Likeness::Unverified => {
                let signatures = earlier.call.signature.as_deref().zip(self.call.signature.as_deref());
                let differences = signatures.and_then(|(its, own)| acceptance::differences(its, own));
                has_its_key && differences.is_none_or(|count| count == 0)
            }
            Likeness::Different => false,
        }
    }
}

impl CallLog {
    /// Gives a new request the identity of an equal step that had not succeeded before a rewind.
    pub(crate) fn keep_key(&mut self, mut request: Request) -> Request {
        let retries = self.state.effects_of(request.role).into_iter().flat_map(|effects| &effects.retries);
        let equal = retries.filter(|(_, earlier)| request.retries(earlier));
        if let Some((id, earlier)) = equal.min_by_key(|(_, it)| (it.key != request.key, it.call.place.rank)) {
            request.call = continuation(request.call, &request.key, earlier);
            // A late success of the first run is now this call's own effect.
            self.refuted.remove(&(request.role, id.clone()));
        }
        request
    }

    /// Checks how a worker has completed an attempt, if that had a supplied result.
    pub(crate) fn check_supplied(
        &mut self,
        (role, attempt): (RoleId, &Attempt),
        (verdict, miss): Reported,
        error: &str,
    ) -> Result<(), Violation> {
        if self.state.supplied(role, attempt.step(), None).is_none() {
            return Ok(());
        }
        if verdict == Verdict::Ok {
            self.findings.decoding = Decoding::Done;
            return Ok(());
        }
        let is_ignored = miss.is_none_or(|miss| miss.cause == Cause::TimedOut);
        let why = if is_ignored { "the worker's SDK is too old for supplied results" } else { error };
        let text = truncated(format!("step `{}` cannot take the supplied result: {why}", attempt.name));
        self.findings.decoding = Decoding::Failed(text.clone());
        Err(Violation::Frame(text))
    }
}
