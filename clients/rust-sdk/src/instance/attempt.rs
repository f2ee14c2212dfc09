//! Runs one attempt of a step, and reports its outcome.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::compensations::Undo;
use crate::error::{BoxError, Error, ErrorKind, Result, is_terminal, summary};
use crate::frames::{Outcome, Port, ToAgent};
use crate::panics;
use crate::payload::{Encode, Payload};
use crate::retry::Retry;

const CANCEL_GRACE: Duration = Duration::from_secs(5);

/// The function of a step. The inner error means that the effect has happened but its result cannot be saved.
pub(crate) type Action = Arc<dyn Fn() -> BoxFuture<'static, Result<Result<Payload, Error>>> + Send + Sync>;

/// What a call of `step` asks for.
pub(crate) struct Plan {
    pub(crate) key: String,
    pub(crate) name: String,
    pub(crate) action: Action,
    pub(crate) options: Options,
}

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) retry: Option<Retry>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) cancel_grace: Option<Duration>,
    pub(crate) idempotent: bool,
    pub(crate) unknown: Option<Action>,
    pub(crate) undo: Option<Undo>,
    /// The `order` of the step that this one undoes.
    pub(crate) compensates: Option<u64>,
}

impl Options {
    /// How long a stopping session waits for a running attempt. There is no limit if a compensation is involved.
    pub(crate) fn grace(&self) -> Option<Duration> {
        (self.undo.is_none() && self.compensates.is_none()).then_some(self.cancel_grace.unwrap_or(CANCEL_GRACE))
    }
}

/// The recorded error of an attempt. It includes the decision to retry, because the original error is gone on replay.
#[derive(Serialize, Deserialize)]
pub(crate) struct Failure {
    code: String,
    message: String,
    pub(crate) retry: bool,
}

impl Failure {
    pub(crate) fn error(&self) -> Error {
        Error::coded(&self.code, &self.message, None)
    }
}

impl Plan {
    pub(crate) fn unknown_outcome(&self) -> Error {
        let remedy = "add `.idempotent()` to run it again, or `.unknown(..)` to look up its result";
        let text = format!("a crash interrupted step `{}`, and its effect may have happened; {remedy}", self.name);
        Error::new(ErrorKind::OutcomeUnknown, text)
    }
}

tokio::task_local! {
    /// The attempt that this task runs.
    pub(crate) static CURRENT: Arc<Attempt>;
}

pub(crate) struct Attempt {
    pub(crate) plan: Arc<Plan>,
    pub(crate) port: Port,
    pub(crate) request: u64,
    pub(crate) number: u32,
    pub(crate) idempotency_key: String,
    /// An earlier incarnation began the attempt and recorded no outcome.
    pub(crate) interrupted: bool,
    /// Notified when the role has failed terminally.
    pub(crate) role_failed: Arc<Notify>,
}

impl Attempt {
    pub(crate) async fn run(self) {
        let this = Arc::new(self);
        let (Plan { action, options, .. }, request) = (&*this.plan, this.request);
        let action = if this.interrupted && !options.idempotent { options.unknown.as_ref() } else { Some(action) };
        let (outcome, error, payload) = match action {
            None => (Outcome::Unknown, Some(this.plan.unknown_outcome().to_string()), Payload::default()),
            Some(action) => tokio::select! {
                biased;
                returned = CURRENT.scope(Arc::clone(&this), this.call(action)) => match returned {
                    Ok(result) => (Outcome::Ok, None, result),
                    Err(failure) => {
                        (Outcome::Error, Some(failure.message.clone()), failure.encode().unwrap_or_default())
                    }
                },
                reason = this.interruption() => (Outcome::Unknown, Some(reason), Payload::default()),
            },
        };
        this.port.write_with(ToAgent::Complete { request, outcome, error }, payload);
    }

    /// Returns the text of the error once the role has failed terminally and the grace period has passed.
    async fn interruption(&self) -> String {
        let Some(grace) = self.plan.options.grace() else { return std::future::pending().await };
        self.role_failed.notified().await;
        tokio::time::sleep(grace).await;
        format!("step `{}` was interrupted because the session is stopping", self.plan.name)
    }

    async fn call(&self, action: &Action) -> Result<Payload, Failure> {
        let Plan { name, options, .. } = &*self.plan;
        let call = panics::catch(async { action().await });
        let outcome = match options.timeout {
            Some(limit) => tokio::time::timeout(limit, call).await.map_err(|_| limit),
            None => Ok(call.await),
        };
        let (kind, cause): (_, BoxError) = match outcome {
            Ok(Ok(Ok(result))) => return Ok(result),
            Ok(Ok(Err(refusal))) => {
                let refusal = refusal.context(format_args!("the result of step `{name}` cannot be saved"));
                return Err(Failure { code: refusal.code().to_owned(), message: summary(&refusal), retry: false });
            }
            Ok(Err(error)) => (if is_terminal(&*error) { ErrorKind::Terminal } else { ErrorKind::Step }, error),
            Err(limit) => {
                let text = format!("step `{name}` did not finish within {limit:?}");
                (ErrorKind::StepTimeout, Error::new(ErrorKind::StepTimeout, text).into())
            }
        };
        let allowed = async { Ok(options.retry.as_ref().is_some_and(|retry| retry.allows(&*cause, self.number))) };
        let (retry, message) = match panics::catch(allowed).await {
            Ok(retry) => (retry, summary(&*cause)),
            Err(panic) => (false, summary(&*panic)),
        };
        Err(Failure { code: kind.code().to_owned(), message, retry })
    }
}
