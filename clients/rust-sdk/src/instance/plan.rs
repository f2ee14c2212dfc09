//! Defines `Plan`, the function and options of one call of a step, and `Failure`, the form in which an attempt's error is recorded.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use serde::{Deserialize, Serialize};

use super::attempt::nested_limits::NestedLimits;
use super::compensations::{Undo, attach_input};
use super::functions::Action;
use crate::error::{BoxError, Error, ErrorKind};
use crate::frames::{LedgerCall, PostInfo, RequestSignature, StepLimit};
use crate::payload::Payload;
use crate::retry::{Predicate, Retry};

pub(super) const CANCEL_GRACE: Duration = Duration::from_secs(5);

/// Encodes an error as JSON, if it has the type that the role catches.
pub(crate) type Catcher = fn(&BoxError) -> Option<Result<String, Error>>;

/// What a call of `step` asks for.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) action: Action,
    pub(crate) options: Options,
}

/// Fails if a value does not decode as some type.
pub(crate) type TypeCheck = fn(&Payload) -> Result<(), Error>;

#[derive(Clone, Default)]
pub(crate) struct Options {
    pub(crate) retry: Option<Retry>,
    pub(crate) refusals: Option<Arc<Predicate>>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) heartbeat_timeout: Option<Duration>,
    /// The cluster performs the step. The payload is that of the signal.
    pub(crate) post: Option<Box<(PostInfo, Payload)>>,
    pub(crate) cancel_grace: Option<Duration>,
    pub(crate) idempotent: bool,
    pub(crate) hedge: bool,
    /// It belongs to a cleanup, so a stop leaves it alone.
    pub(crate) is_protected: bool,
    /// Describes the arguments, for the timeline.
    pub(crate) preview: Option<String>,
    /// A digest.
    pub(crate) arguments: Option<String>,
    /// What a mock of the step gets, and a compensation that takes the input.
    pub(crate) input: Payload,
    /// Whether the role can decode what a mock returns, or what an operator supplies.
    pub(crate) check_result: Option<TypeCheck>,
    pub(crate) limits: Vec<StepLimit>,
    pub(crate) nested_limits: NestedLimits,
    pub(crate) unknown: Option<Action>,
    pub(crate) undo: Option<Undo>,
    pub(crate) catcher: Option<Catcher>,
    /// The `order` of the step that this one undoes.
    pub(crate) compensates: Option<u64>,
    pub(crate) ledger: Option<Box<LedgerCall>>,
    pub(crate) signature: Option<Box<RequestSignature>>,
    /// The number of the interrupted attempt whose outcome this step establishes. Unless it is idempotent, its action is the lookup.
    pub(crate) settles: Option<u32>,
}

impl Options {
    /// How long a stopping session waits for a running attempt. There is no limit if a compensation is involved.
    pub(crate) fn grace(&self) -> Option<Duration> {
        (self.undo.is_none() && self.compensates.is_none()).then_some(self.cancel_grace.unwrap_or(CANCEL_GRACE))
    }

    pub(crate) fn is_readonly(&self) -> bool {
        self.ledger.as_ref().is_some_and(|call| call.readonly)
    }

    /// Adds the step's input to its result, if its compensation needs that and the result lacks it.
    pub(crate) fn record(&self, result: Payload) -> Payload {
        if self.undo.as_ref().is_some_and(|undo| undo.takes_input) { attach_input(result, &self.input) } else { result }
    }
}

/// The recorded error of an attempt. It includes the decision to retry, because the original error is gone on replay.
#[derive(Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(super) code: String,
    pub(super) message: String,
    pub(crate) retry: bool,
    /// The wait before the next attempt, if the step has asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) delay_ms: Option<u64>,
    /// See [`Catcher`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) caught: Option<String>,
}

impl Failure {
    pub(crate) fn error(&self) -> Error {
        Error::coded(&self.code, &self.message, None).with_caught(self.caught.as_deref())
    }
}

impl Plan {
    /// Replaces the step's function with a result that an operator has supplied.
    pub(crate) fn supply(&mut self, json: &str) {
        let (result, check) = (Payload::from_json(json), self.options.check_result);
        self.options.timeout = None;
        self.action = Arc::new(move || {
            let checked = check.map_or(Ok(()), |check| check(&result)).map(|()| result.clone());
            std::future::ready(checked.map(Ok).map_err(BoxError::from)).boxed()
        });
    }

    pub(crate) fn unknown_outcome(&self) -> Error {
        let remedy = "add `.idempotent()` to run it again, or `.unknown(..)` to look up its result";
        let text = format!("a crash interrupted step `{}`, and its effect may have happened; {remedy}", self.name);
        Error::new(ErrorKind::OutcomeUnknown, text)
    }
}
