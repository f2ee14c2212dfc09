//! Runs one attempt of a step, and reports its outcome.

mod evidence;
pub(crate) mod hedging;
pub(crate) mod nested_limits;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use tokio::sync::{RwLock, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::cancellation::{GivesUp, Threads};
use super::compensations::Registry;
use super::functions::{Action, Returned};
use super::plan::{Failure, Plan};
use super::pulse::Heartbeat;
use super::{late, progress};
use crate::error::{
    BoxError, Error, ErrorKind, Result, died_of_signal, is_marked, is_terminal, requested_delay, summary,
};
use crate::frames::{Cause, Facts, LateSuccess, Lookup, Outcome, Port, Start, ToAgent};
use crate::grants::grant::Grant;
use crate::grants::running::Running;
use crate::panics;
use crate::payload::{Encode, Payload, milliseconds};
use crate::retry::Retry;

/// The least time that a call gets to end after its timeout, if a second run depends on its result.
const OVERRUN: Duration = Duration::from_secs(30);
/// How much later than a subprocess the worker may react to a signal.
const SIGNAL_DELAY: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The attempt that this task runs.
    pub(crate) static CURRENT: Arc<Attempt>;
    /// When the call that this task runs times out.
    static CALL_DEADLINE: Option<Instant>;
}

#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) plan: Arc<Plan>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) port: Port,
    pub(crate) request: u64,
    pub(crate) number: u32,
    /// The failed runs before restarts and resumes, which the retry policy does not count.
    pub(crate) reruns: u32,
    /// When the session or an ancestor times out.
    pub(crate) session_deadline: Option<Instant>,
    pub(crate) idempotency_key: String,
    pub(crate) has_read_key: Arc<AtomicBool>,
    pub(crate) pulse: Heartbeat,
    /// Shared by the attempts of an instance, so that it warns once that a retry has waited beyond the grace period.
    pub(crate) has_overdue_retry: Arc<AtomicBool>,
    pub(crate) beginning: Beginning,
    /// Ends the content type of a successful outcome.
    pub(crate) undo_description: String,
    /// Is set while the role waits for the end of an attempt that has no caller.
    pub(crate) grace: watch::Receiver<Option<Duration>>,
    /// Whether an equal call has taken the attempt over, and waits for it.
    pub(crate) is_joined: watch::Receiver<bool>,
    /// Succeeds if the role will never get the outcome, and fails once it has.
    pub(crate) abandoned: Shared<oneshot::Receiver<()>>,
    pub(crate) stragglers: Arc<RwLock<()>>,
    pub(crate) identity: Identity,
    pub(crate) threads: Arc<Threads>,
    pub(crate) is_given_up: Arc<AtomicBool>,
    /// Only an attached worker has these.
    pub(crate) grant: Option<Arc<Grant>>,
    pub(crate) running: Weak<Running>,
}

/// What the idempotency keys of a step and of its late compensation derive from.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) start: Arc<Start>,
    pub(crate) origin: Option<String>,
    pub(crate) execution: String,
}

impl Identity {
    pub(crate) fn derive(&self, key: &str, execution: &str) -> String {
        progress::step_uuid(&self.start, key, execution)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Beginning {
    Fresh,
    /// An earlier run may have had its effect.
    InDoubt,
    /// The attempt blocked an earlier process beyond its timeout.
    TimedOut,
}

/// Why a call has no result.
enum Miss {
    Error(BoxError),
    /// The effect has happened, but its result cannot be saved.
    Unsaved(Error),
    Timeout {
        may_retry: bool,
    },
}

/// Stops a task with its owner.
struct Owned(JoinHandle<Returned>);

impl Drop for Owned {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Attempt {
    pub(crate) async fn run(mut self, mut running: Option<Arc<Running>>) {
        if let Some(running) = &running {
            if !running.grant.start() {
                return;
            }
            self.grant = Some(Arc::clone(&running.grant));
            self.running = Arc::downgrade(running);
        }
        let this = Arc::new(self);
        let _gives_up = GivesUp(Arc::clone(&this.is_given_up));
        let mut success = None;
        let interrupted = || {
            let lookup = this.plan.options.unknown.as_ref().map(|_| Lookup::Unused);
            Some(Facts { cause: Cause::Interrupted, lookup, keyed: this.is_keyed(), ..Facts::default() })
        };
        let (failure, error, payload) = if this.beginning == Beginning::InDoubt && this.plan.options.unknown.is_none() {
            (interrupted(), Some(this.plan.unknown_outcome().to_string()), Payload::default())
        } else {
            tokio::select! {
                            biased;
                            returned = CURRENT.scope(Arc::clone(&this), this.perform()) => match returned {
                                Ok(result) => {
                                    let result = this.plan.options.record(result);
                                    success = Some(result.clone());
                                    (None, None, Payload { content_type: result.content_type + &this.undo_description, ..result })
                                }
                                Err(miss) => {
            let (facts, failure) = *miss;
                                    (Some(facts), Some(failure.message.clone()), failure.encode().unwrap_or_default())
                                }
                            },
                            reason = this.interruption() => (interrupted(), Some(reason), Payload::default()),
                            () = this.abandonment() => return,
                            never = Heartbeat::pace(this.pulse.0.subscribe(), || this.send_heartbeat()) => never,
                        }
        };
        if failure.is_some() {
            this.send_heartbeat();
        }
        let outcome = if failure.is_some() { Outcome::Error } else { Outcome::Ok };
        let unkeyed = failure.is_none() && this.is_unkeyed();
        let complete = ToAgent::Complete { request: this.request, outcome, error, preview: None, failure, unkeyed };
        match &this.grant {
            Some(grant) => grant.complete(complete, payload),
            None => this.port.write_with(complete, payload),
        }
        if this.abandoned.clone().now_or_never() != Some(Ok(())) {
            running = None;
        }
        if let Some(result) =
            success.filter(|_| this.plan.options.undo.is_some() && this.plan.options.settles.is_none())
            && this.abandoned.clone().await.is_ok()
        {
            keeping(running, this.succeed_late(result, true)).await;
        }
    }

    /// Whether the step is reversible, and its provider recognises it by something other than its idempotency key.
    fn is_unkeyed(&self) -> bool {
        let options = &self.plan.options;
        let is_recognised = options.idempotent || options.unknown.is_some() || options.settles.is_some();
        options.undo.is_some() && is_recognised && !self.is_keyed()
    }

    fn is_keyed(&self) -> bool {
        self.has_read_key.load(Ordering::Relaxed)
    }

    /// Returns the idempotency key for the app's code.
    pub(crate) fn read_key(&self) -> String {
        self.has_read_key.store(true, Ordering::Relaxed);
        self.idempotency_key.clone()
    }

    fn send_heartbeat(&self) {
        let Some(json) = self.pulse.0.borrow().clone() else { return };
        self.current_port().write(ToAgent::Heartbeat { request: self.request, json });
    }

    /// The time until the first timeout that applies to the calling task.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let own = CALL_DEADLINE.try_with(|deadline| *deadline).ok().flatten();
        let first = own.into_iter().chain(self.session_deadline).min()?;
        Some(first.saturating_duration_since(Instant::now()))
    }

    /// Returns once nothing depends on the attempt of an abandoned round.
    async fn abandonment(&self) {
        if self.abandoned.clone().await.is_err() {
            return std::future::pending().await;
        }
        if self.plan.options.undo.is_some() {
            tokio::time::sleep(OVERRUN).await;
        }
    }

    /// Returns the text of the error once the grace period has passed. An equal call may take that period back.
    async fn interruption(&self) -> String {
        let mut changes = self.grace.clone();
        loop {
            let grace = *changes.borrow_and_update();
            let change = async {
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            let Some(grace) = grace else {
                change.await;
                continue;
            };
            if timeout(grace, change).await.is_err() {
                break;
            }
        }
        self.threads.report_where(|request| *request == self.request);
        let cause =
            if self.threads.is_stopping() { "the session is stopping" } else { "its caller has stopped waiting" };
        format!("step `{}` was interrupted because {cause}", self.plan.name)
    }

    async fn perform(self: &Arc<Self>) -> Result<Payload, Box<(Facts, Failure)>> {
        let options = &self.plan.options;
        if options.settles.is_some() {
            return self.settle().await;
        }
        let mut lookup = options.unknown.as_ref().map(|_| Lookup::Unused);
        if let Some(function) = options.unknown.as_ref().filter(|_| self.beginning == Beginning::InDoubt) {
            if self.identity.origin.is_some() {
                // The call that this one retries may still run, and the lookup would miss its effect.
                drop(self.stragglers.write().await);
            }
            match self.call(function, true).await {
                Ok(result) => return Ok(result),
                Err(Miss::Error(error)) if is_marked(&*error, ErrorKind::NotExecuted) => lookup = Some(Lookup::Empty),
                Err(miss) => return Err(self.conclude(miss, Some(Lookup::Failed)).await),
            }
            if let Some(grant) = &self.grant {
                grant.note_repeat();
            }
        }
        let miss = match self.beginning {
            Beginning::TimedOut => Miss::Timeout { may_retry: true },
            Beginning::Fresh | Beginning::InDoubt => match self.call_with_hedging().await {
                Ok(result) => return Ok(result),
                Err(miss) => miss,
            },
        };
        if matches!(miss, Miss::Timeout { .. }) && !options.limits.is_empty() {
            self.threads.report_where(|request| *request == self.request);
        }
        Err(self.conclude(miss, lookup).await)
    }

    async fn settle(self: &Arc<Self>) -> Result<Payload, Box<(Facts, Failure)>> {
        let miss = match self.call(&self.plan.action, !self.plan.options.idempotent).await {
            Ok(result) => return Ok(result),
            Err(miss) => miss,
        };
        let is_empty = matches!(&miss, Miss::Error(error) if is_marked(&**error, ErrorKind::NotExecuted));
        let lookup = if is_empty { Lookup::Empty } else { Lookup::Failed };
        Err(self.conclude(miss, (!self.plan.options.idempotent).then_some(lookup)).await)
    }

    async fn conclude(&self, miss: Miss, lookup: Option<Lookup>) -> Box<(Facts, Failure)> {
        let facts = match &miss {
            Miss::Error(error) => {
                let refusals = self.plan.options.refusals.as_deref();
                let judged = panics::catch(async { Ok(evidence::facts_of(&**error, refusals)) }).await;
                judged.unwrap_or_else(|_| evidence::facts_of(&**error, None))
            }
            Miss::Unsaved(_) => Facts { cause: Cause::Unstorable, ..Facts::default() },
            Miss::Timeout { .. } => Facts { cause: Cause::TimedOut, ..Facts::default() },
        };
        if let (Miss::Error(error), Some(running)) = (&miss, self.running.upgrade()) {
            if died_of_signal(&**error) {
                running.blame_shutdown(SIGNAL_DELAY).await;
            } else if self.plan.options.idempotent && !is_terminal(&**error) {
                running.blame_shutdown(Duration::ZERO).await;
            }
        }
        let failure = self.failure(miss, lookup == Some(Lookup::Failed)).await;
        let delay_ms = failure.delay_ms.filter(|_| self.plan.options.compensates.is_some());
        Box::new((Facts { lookup, retry: failure.retry, keyed: self.is_keyed(), delay_ms, ..facts }, failure))
    }

    async fn call(self: &Arc<Self>, action: &Action, ignores_late_success: bool) -> Result<Payload, Miss> {
        let action = Arc::clone(action);
        let running = self.running.upgrade();
        let call = panics::catch(async move {
            match running {
                Some(running) => running.fence(async { action().await }).await,
                None => action().await,
            }
        });
        let attempt = self.number.saturating_add(self.reruns);
        let call = call.instrument(tracing::info_span!(target: "rekindle", "step", step = self.plan.name, attempt));
        let returned = match (self.plan.options.timeout, self.plan.options.heartbeat_timeout) {
            (None, None) => call.await,
            (own, silence) => {
                let limit = own.unwrap_or(Duration::MAX);
                // A future that blocks the only free thread holds up its timer, so it also times itself.
                let (report, is_in_time) = oneshot::channel();
                let timed = async move {
                    let began = Instant::now();
                    let returned = CALL_DEADLINE.scope(began.checked_add(limit), call).await;
                    let _ = report.send(began.elapsed() <= limit);
                    returned
                };
                let mut task = Owned(tokio::spawn(CURRENT.scope(Arc::clone(self), timed)));
                let ending = tokio::select! {
                    biased;
                    ending = timeout(limit, is_in_time) => ending.ok(),
                    () = self.pulse.silence(silence) => None,
                };
                match ending {
                    Some(Ok(true) | Err(_)) => (&mut task.0).await.unwrap_or_else(|error| Err(error.into())),
                    _ if ignores_late_success => return Err(Miss::Timeout { may_retry: true }),
                    _ => Ok(self.overrun(task, own.unwrap_or_default()).await?),
                }
            }
        };
        returned.map_err(Miss::Error)?.map_err(Miss::Unsaved)
    }

    /// Stops a call that has timed out. If a retry would follow, it waits for the call's end, and a success still counts.
    async fn overrun(self: &Arc<Self>, mut task: Owned, limit: Duration) -> Result<Result<Payload, Error>, Miss> {
        task.0.abort();
        self.is_given_up.store(true, Ordering::Relaxed);
        let options = &self.plan.options;
        if options.settles.is_some() {
            // Another settlement could be compensated while this one is still on its way.
            let ended = timeout(OVERRUN, &mut task.0).await;
            return if let Ok(Ok(Ok(result))) = ended { Ok(result) } else { Err(Miss::Timeout { may_retry: true }) };
        }
        let may_overlap = options.idempotent && options.undo.is_none();
        let is_retried = self.failure(Miss::Timeout { may_retry: true }, false).await.retry;
        let overrun =
            if may_overlap { options.grace().unwrap_or_default() } else { OVERRUN.max(limit.saturating_mul(10)) };
        if is_retried && let Ok(ended) = timeout(overrun, &mut task.0).await {
            let Ok(Ok(result)) = ended else { return Err(Miss::Timeout { may_retry: true }) };
            self.warn("succeeded after its timeout, so it is not retried");
            return Ok(result);
        }
        // The task outlives the instance, because the effect does too.
        let late = tokio::spawn(Arc::clone(self).undo_late_success(task, self.running.upgrade()));
        // The lookup of an equal call waits for it too.
        let is_awaited = options.undo.is_some() || options.unknown.is_some();
        if is_awaited && let Ok(hold) = Arc::clone(&self.stragglers).try_read_owned() {
            tokio::spawn(async move { drop((timeout(overrun, late).await, hold)) });
        }
        Err(Miss::Timeout { may_retry: may_overlap })
    }

    async fn undo_late_success(self: Arc<Self>, mut task: Owned, running: Option<Arc<Running>>) {
        let Ok(Ok(Ok(result))) = (&mut task.0).await else { return };
        keeping(running, self.succeed_late(result, false)).await;
    }

    /// Handles a success that came after the end of its round if it is `abandoned`, and otherwise after its timeout.
    async fn succeed_late(&self, result: Payload, abandoned: bool) {
        let Plan { key, name, options, .. } = &*self.plan;
        let Identity { start, origin, execution } = &self.identity;
        let result = options.record(result);
        let text = format!("still ran after its {}, and has succeeded", if abandoned { "round" } else { "timeout" });
        if options.undo.is_none() {
            return self.warn(&format!("{text}; its effect stays"));
        }
        self.warn(&text);
        let success = LateSuccess {
            id: late::next_id(),
            reference: start.ledger.reference,
            role: start.role.clone(),
            key: key.clone(),
            name: name.clone(),
            attempt: self.number,
            origin: origin.clone(),
            execution: execution.clone(),
            idempotent: options.idempotent,
            has_lookup: options.unknown.is_some(),
            abandoned,
            unkeyed: self.is_unkeyed(),
            keyed: self.is_keyed(),
            rerouted: false,
        };
        let described =
            Payload { content_type: result.content_type.clone() + &self.undo_description, ..result.clone() };
        late::report(&self.port, self.grant.as_deref(), success, described, |execution| {
            self.undo(result.clone(), execution)
        })
        .await;
    }

    /// Returns the error of the compensation.
    async fn undo(&self, result: Payload, execution: String) -> Option<String> {
        let undo = self.plan.options.undo.as_ref()?;
        let key = self.identity.origin.as_ref().unwrap_or(&self.plan.key);
        let mut plan = Plan::clone(&self.plan);
        plan.options.nested_limits = nested_limits::NestedLimits::Allow;
        let attempt = Arc::new(Attempt {
            plan: plan.into(),
            idempotency_key: self.identity.derive(&format!("undo/{key}"), &execution),
            session_deadline: None,
            pulse: Heartbeat::default(),
            is_given_up: Arc::default(),
            threads: Arc::new(Threads::new(None)),
            grant: None,
            running: Weak::new(),
            ..self.clone()
        });
        let outcome = CURRENT.scope(attempt, panics::catch(async move { (undo.function)(result).await })).await;
        outcome.err().map(|error| summary(&*error))
    }

    fn current_port(&self) -> Port {
        self.grant.as_ref().map_or_else(|| self.port.clone(), |grant| grant.owner().1)
    }

    fn warn(&self, what: &str) {
        let text = format!("step `{}` {what}", self.plan.name);
        self.current_port().write(ToAgent::Log { level: "warning".to_owned(), text });
    }

    async fn failure(&self, miss: Miss, is_lookup: bool) -> Failure {
        let Plan { name, options, .. } = &*self.plan;
        let (kind, cause, may_retry): (_, BoxError, _) = match miss {
            Miss::Unsaved(refusal) => {
                let refusal = refusal.context(format_args!("the result of step `{name}` cannot be saved"));
                return Failure {
                    code: refusal.code().to_owned(),
                    message: summary(&refusal),
                    retry: false,
                    delay_ms: None,
                    caught: None,
                };
            }
            Miss::Error(error) => {
                let mut kinds = [ErrorKind::Terminal, ErrorKind::OutcomeUnknown].into_iter();
                (kinds.find(|kind| is_marked(&*error, *kind)).unwrap_or(ErrorKind::Step), error, true)
            }
            Miss::Timeout { may_retry } => {
                let late = options.timeout.map(|limit| format!("did not finish within {limit:?}"));
                let silent = options.heartbeat_timeout.map(|limit| format!("sent no heartbeat for {limit:?}"));
                let text = format!("step `{name}` {}", late.into_iter().chain(silent).collect::<Vec<_>>().join(" or "));
                (ErrorKind::StepTimeout, Error::new(ErrorKind::StepTimeout, text).into(), may_retry)
            }
        };
        let delay_ms = requested_delay(&*cause).map(milliseconds);
        let on_request =
            (delay_ms.is_some() && options.compensates.is_none() && options.settles.is_none()).then(Retry::default);
        let policy = options.retry.as_ref().or(on_request.as_ref());
        let allowed = async { Ok(policy.is_some_and(|retry| retry.allows(&*cause, self.number))) };
        let (retry, message) = match panics::catch(allowed).await {
            Ok(retry) => (retry && may_retry, summary(&*cause)),
            Err(panic) => (false, summary(&*panic)),
        };
        if !is_lookup || kind == ErrorKind::Terminal {
            let caught = async { Ok(options.catcher.and_then(|catcher| catcher(&cause)).transpose()?) };
            let (kind, message, caught) = match panics::catch(caught).await {
                Ok(caught) => (kind, message, caught),
                Err(refusal) => {
                    (ErrorKind::Payload, format!("{message}; this error cannot be saved: {}", summary(&*refusal)), None)
                }
            };
            return Failure { code: kind.code().to_owned(), message, retry, delay_ms, caught };
        }
        let message = format!(
            "step `{name}` may have taken effect, and its lookup failed: {message}; a lookup returns \
             `Error::not_executed()` if the effect did not happen"
        );
        Failure { code: ErrorKind::OutcomeUnknown.code().to_owned(), message, retry, delay_ms, caught: None }
    }
}

/// Passes an attempt's place on to the compensation of its late success. That may be retried for long, so the time is limited.
async fn keeping(running: Option<Arc<Running>>, compensation: impl Future<Output = ()>) {
    let mut compensation = std::pin::pin!(compensation);
    if timeout(OVERRUN, &mut compensation).await.is_err() {
        drop(running);
        compensation.await;
    }
}
