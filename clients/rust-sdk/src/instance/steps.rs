//! Tracks the pending steps of a role instance: it requests their attempts, handles the results, and schedules the retries.
//!
//! Frames drive a step, not the future that awaits it. A dropped future therefore does not interrupt a side effect: the
//! current attempt finishes and registers its compensation.

mod abandoned;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use tokio::sync::watch;
use tokio::time::Instant;

use self::abandoned::{Abandoned, Leftover};
use super::Instance;
use super::attempt::{Attempt, Beginning, Identity};
use super::compensations::{Compensation, Completed, take_input, take_undo};
use super::forecast::Forecast;
use super::plan::{CANCEL_GRACE, Failure, Plan};
use super::pulse::Heartbeat;
use super::requests::Requests;
use super::stop::Abandonment;
use crate::edition::Rules;
use crate::error::Error;
use crate::frames::{CallInfo, Frame, Outcome, Port, Run, ToAgent, UndoMode};
use crate::payload::{Payload, milliseconds};
use crate::retry::Retry;

pub(crate) type Answer = oneshot::Receiver<Result<Box<Success>, Error>>;

/// A result on its way to its caller. It holds its step, because that caller may be dropped first.
pub(crate) struct Success {
    pub(crate) result: Payload,
    order: u64,
    step: Pending,
}

impl Success {
    pub(crate) fn requested_key(&self) -> &str {
        &self.step.requested_key
    }
}

enum Caller {
    Waiting(oneshot::Sender<Result<Box<Success>, Error>>),
    Gone,
    /// Its cleanup was dropped after the stop. The step keeps its retries.
    Cleanup,
}

struct Pending {
    /// The number of its first request.
    id: u64,
    /// Its key as first sent. The agent may have assigned another.
    requested_key: String,
    plan: Arc<Plan>,
    attempt: u32,
    backing_off: bool,
    /// False while all attempts were replayed.
    has_run: bool,
    /// Limits the current attempt.
    grace: watch::Sender<Option<Duration>>,
    /// Whether an equal call has taken the current attempt over, and waits for it.
    is_joined: watch::Sender<bool>,
    /// Tells the current attempt that the role will never get its outcome.
    abandon: Option<oneshot::Sender<()>>,
    caller: Caller,
}

impl Pending {
    /// Whether it makes further attempts.
    fn is_wanted(&self) -> bool {
        match &self.caller {
            Caller::Waiting(answer) => !answer.is_canceled(),
            Caller::Gone => false,
            Caller::Cleanup => true,
        }
    }

    /// Starts the grace period of the current attempt. One that is not running yet starts it when it runs.
    fn interrupt(&self, grace: Option<Duration>) {
        if grace.is_some() && self.grace.borrow().is_none() {
            self.grace.send_replace(grace);
        }
    }
}

/// What a `result` frame means for the instance.
pub(crate) enum Conclusion {
    None,
    Reversible(Compensation),
    /// The compensation of the step with this `order` has ended.
    Compensated(u64, Result<(), Error>),
}

#[derive(Default)]
pub(crate) struct Steps {
    /// By the request of their current attempt or wait.
    pending: BTreeMap<u64, Pending>,
    abandoned: Abandoned,
    /// The longest grace among the abandoned steps, because the agent keeps only the last one that it gets.
    grace_ms: u64,
    pub(super) forecast: Option<Forecast>,
    /// The `result` that the agent omits. It precedes all unread frames.
    pub(crate) foreseen: Option<Frame>,
}

impl Steps {
    /// Starts a step, or claims an abandoned one with an equal call. Returns its id.
    pub(crate) fn begin(&mut self, requests: &mut Requests, plan: Plan) -> (u64, Answer) {
        let (answer, receiver) = oneshot::channel();
        if let Some(leftover) = self.abandoned.claim(&plan) {
            return (self.rejoin(requests, leftover, Caller::Waiting(answer), plan.options.is_protected), receiver);
        }
        if !plan.options.is_readonly() {
            self.interrupt_abandoned();
        }
        let id = requests.upcoming_number();
        let step = Pending {
            id,
            requested_key: plan.key.clone(),
            plan: plan.into(),
            attempt: 0,
            backing_off: false,
            has_run: false,
            grace: watch::Sender::new(None),
            is_joined: watch::Sender::new(false),
            abandon: None,
            caller: Caller::Waiting(answer),
        };
        self.next_attempt(requests, step);
        (id, receiver)
    }

    fn rejoin(&mut self, requests: &mut Requests, leftover: Leftover, caller: Caller, is_protected: bool) -> u64 {
        let port = requests.port.clone();
        let adopt = move |step: &mut Pending| {
            port.write(ToAgent::Rejoin { key: step.requested_key.clone(), attempt: step.attempt });
            Arc::make_mut(&mut step.plan).options.is_protected = is_protected;
            step.grace.send_replace(None);
            step.is_joined.send_replace(true);
            step.caller = caller;
            step.id
        };
        match leftover {
            Leftover::Running { request, .. } => self.pending.get_mut(&request).map_or(request, adopt),
            Leftover::Unfinished(mut step) => {
                let id = adopt(&mut step);
                self.interrupt_abandoned();
                self.next_attempt(requests, step);
                id
            }
            Leftover::Succeeded(mut success) => {
                let id = adopt(&mut success.step);
                self.succeed(&requests.port, success);
                id
            }
        }
    }

    /// Handles a dropped future. `success` has arrived, but was not returned.
    pub(crate) fn lose_caller(
        &mut self,
        id: u64,
        success: Option<Box<Success>>,
        is_by_cleanup: bool,
        rules: Abandonment,
    ) {
        if let Some(success) = success {
            if self.report(&success.step, rules) {
                self.abandoned.insert(id, Leftover::Succeeded(success));
            }
            return;
        }
        // A first attempt needs no search.
        let later = self.pending.range_mut(id..).find(|(_, step)| step.id == id);
        match later {
            Some((_, step)) if step.plan.options.is_protected && rules.spares(is_by_cleanup) => {
                step.caller = Caller::Cleanup;
            }
            Some((&request, _)) => self.give_up(request, rules),
            None => {}
        }
    }

    /// Abandons the steps that a stop ends, and fails their calls.
    pub(crate) fn stop(&mut self, rules: Abandonment) {
        let is_affected = |step: &Pending| {
            let options = &step.plan.options;
            let is_exempt = options.is_protected || options.compensates.is_some() || options.settles.is_some();
            !is_exempt && matches!(step.caller, Caller::Waiting(_))
        };
        let affected = self.pending.iter().filter(|(_, step)| is_affected(step));
        for request in affected.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.give_up(request, rules);
        }
        self.interrupt_abandoned();
        self.forecast = None;
    }

    fn give_up(&mut self, request: u64, rules: Abandonment) {
        let Some(mut step) = self.pending.remove(&request) else { return };
        step.caller = Caller::Gone;
        step.is_joined.send_replace(false);
        let is_kept = self.report(&step, rules);
        if step.backing_off {
            if is_kept {
                self.abandoned.insert(step.id, Leftover::Unfinished(step));
            }
            return;
        }
        if is_kept {
            self.abandoned.insert(step.id, Leftover::Running { request, plan: Arc::clone(&step.plan) });
        }
        if rules.settles && step.plan.options.is_readonly() {
            step.interrupt(Some(Duration::ZERO));
        } else if rules.settles && rules.is_stopped {
            step.interrupt(step.plan.options.grace());
        }
        self.pending.insert(request, step);
    }

    /// Sends `abandon`. Returns whether an equal call may claim the step.
    fn report(&mut self, step: &Pending, rules: Abandonment) -> bool {
        let options = &step.plan.options;
        if !options.is_readonly() {
            let others_ms = if self.abandoned.running().next().is_some() { self.grace_ms } else { 0 };
            self.grace_ms = others_ms.max(milliseconds(options.cancel_grace.unwrap_or(CANCEL_GRACE)));
        }
        if rules.settles || !options.is_readonly() {
            rules.report(&step.requested_key, step.attempt, self.grace_ms);
        }
        rules.settles && !options.is_readonly()
    }

    /// How long the role's next effect waits for the abandoned steps.
    pub(crate) fn grace_ms(&self) -> u64 {
        self.grace_ms
    }

    /// Starts the grace period of the abandoned attempts, because the role waits for them.
    pub(crate) fn interrupt_abandoned(&self) {
        for step in self.abandoned.running().filter_map(|request| self.pending.get(&request)) {
            step.interrupt(step.plan.options.grace());
        }
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    /// Gives up the abandoned steps that have ended, newest first, up to one that has to be compensated. Returns its `order`.
    pub(crate) fn take_unreceived(&mut self) -> Option<u64> {
        std::iter::from_fn(|| self.abandoned.take_ended()).find_map(|leftover| match leftover {
            Leftover::Succeeded(success) => success.step.plan.options.undo.is_some().then_some(success.order),
            Leftover::Running { .. } | Leftover::Unfinished(_) => None,
        })
    }

    /// Gives a step its key in the journal, which its retries, its idempotency key and its compensation follow.
    pub(crate) fn assign(&mut self, request: u64, key: &str) {
        if let Some(step) = self.pending.get_mut(&request) {
            key.clone_into(&mut Arc::make_mut(&mut step.plan).key);
        }
    }

    /// The request of the latest pending first attempt of this name.
    pub(crate) fn latest(&self, name: &str) -> Option<u64> {
        let found =
            self.pending.iter().rfind(|(_, step)| step.attempt == 1 && !step.backing_off && step.plan.name == name);
        found.map(|(request, _)| *request)
    }

    /// Handles `run`.
    pub(crate) fn run(&mut self, instance: &Instance, run: Run) -> Option<Attempt> {
        let Run { request, lookup, timed_out, reruns, execution, key, supplied, remaining_ms, .. } = run;
        let step = self.pending.get_mut(&request)?;
        step.has_run = true;
        let identity = Identity { start: Arc::clone(&instance.start), origin: key, execution };
        let idempotency_key = identity.derive(identity.origin.as_ref().unwrap_or(&step.plan.key), &identity.execution);
        let (abandon, abandoned) = oneshot::channel();
        step.abandon = Some(abandon);
        let (mut plan, port) = (Arc::clone(&step.plan), instance.port.clone());
        if let Some(apply_mocks) = &instance.registry.mocks {
            apply_mocks(Arc::make_mut(&mut plan));
        }
        if let Some(json) = &supplied {
            Arc::make_mut(&mut plan).supply(json);
        }
        let beginning = match (timed_out, lookup) {
            _ if supplied.is_some() => Beginning::Fresh,
            (true, _) => Beginning::TimedOut,
            (false, true) if plan.options.settles.is_none() => Beginning::InDoubt,
            (false, _) => Beginning::Fresh,
        };
        let undo = plan.options.undo.as_ref().filter(|_| instance.start.undo.is_some());
        let description = undo.map(|undo| instance.registry.describe(undo));
        if description == Some(None) && instance.start.undo == Some(UndoMode::Describe) {
            let (name, remedy) = (&plan.name, "pass an `async fn`, and declare it with `App::compensation`");
            let text =
                format!("step `{name}` cannot be compensated after a rollback or a branch of the runtime; {remedy}");
            instance.log("warning", &text);
        }
        let undo_description = description.flatten().unwrap_or_default();
        Some(Attempt {
            plan,
            registry: Arc::clone(&instance.registry),
            port,
            request,
            number: step.attempt,
            reruns,
            session_deadline: remaining_ms.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms))),
            idempotency_key,
            has_read_key: Arc::default(),
            pulse: Heartbeat(watch::Sender::new(run.heartbeat)),
            has_overdue_retry: Arc::clone(&instance.has_overdue_retry),
            beginning,
            undo_description,
            identity,
            grant: None,
            running: Weak::new(),
            grace: step.grace.subscribe(),
            is_joined: step.is_joined.subscribe(),
            threads: Arc::clone(&instance.threads),
            is_given_up: Arc::default(),
            abandoned: abandoned.shared(),
            stragglers: Arc::clone(&instance.stragglers),
        })
    }

    /// Handles `result`. Uses only what was recorded, so that the first run and a replay behave alike.
    pub(crate) fn conclude(
        &mut self,
        requests: &mut Requests,
        request: u64,
        (outcome, order, backoff_ms): (Outcome, u64, u64),
        mut payload: Payload,
        rules: Rules,
    ) -> Conclusion {
        let Some(mut step) = self.pending.remove(&request) else { return Conclusion::None };
        take_undo(&mut payload);
        step.abandon = None;
        let plan = Arc::clone(&step.plan);
        let Plan { key, name, options, .. } = &*plan;
        if matches!(outcome, Outcome::Ok) {
            let conclusion = match (options.undo.clone(), options.compensates) {
                (Some(undo), _) => {
                    let step = Completed { key: key.clone(), name: name.clone(), order };
                    Conclusion::Reversible(Compensation { step, result: options.record(payload.clone()), undo })
                }
                (None, Some(undone)) => Conclusion::Compensated(undone, Ok(())),
                (None, None) => Conclusion::None,
            };
            take_input(&mut payload);
            self.succeed(&requests.port, Box::new(Success { result: payload, order, step }));
            return conclusion;
        }

        let (is_unknown, has_error) = (matches!(outcome, Outcome::Unknown), !payload.content_type.is_empty());
        let never_ran = rules.settles_calls && !is_unknown && !has_error;
        let failure = if is_unknown && !has_error { Err(plan.unknown_outcome()) } else { payload.decode::<Failure>() };
        let is_retried = failure.as_ref().is_ok_and(|failure| failure.retry);
        if self.abandoned.remove(step.id) {
            if is_unknown || never_ran || is_retried {
                self.abandoned.insert(step.id, Leftover::Unfinished(step));
            }
            return Conclusion::None;
        }
        let was_interrupted = rules.settles_calls && !has_error && (options.idempotent || options.unknown.is_some());
        // A compensation makes one new attempt per incarnation, so the agent's restarts provide the backoff.
        let is_replayed_compensation = options.compensates.is_some() && failure.is_ok() && !step.has_run;
        if is_replayed_compensation || ((never_ran || was_interrupted) && step.is_wanted()) {
            self.next_attempt(requests, step);
            return Conclusion::None;
        }
        if is_retried && step.is_wanted() {
            self.back_off(requests, step, failure.ok().and_then(|failure| failure.delay_ms).unwrap_or(backoff_ms));
            return Conclusion::None;
        }
        let mut error = failure.map_or_else(|error| error, |failure| failure.error());
        error.cleanup_step = options.is_protected.then(|| name.as_str().into());
        if let Caller::Waiting(answer) = step.caller {
            let _ = answer.send(Err(error.clone()));
        }
        options.compensates.map_or(Conclusion::None, |undone| Conclusion::Compensated(undone, Err(error)))
    }

    fn succeed(&mut self, port: &Port, mut success: Box<Success>) {
        let caller = std::mem::replace(&mut success.step.caller, Caller::Gone);
        let (id, step) = (success.step.id, &success.step);
        match caller {
            Caller::Waiting(answer) => drop(answer.send(Ok(success))),
            Caller::Gone if self.abandoned.remove(id) => self.abandoned.insert(id, Leftover::Succeeded(success)),
            Caller::Cleanup if !step.plan.options.is_readonly() => {
                let key = step.requested_key.clone();
                port.write(ToAgent::Abandon { key, attempt: step.attempt, grace_ms: None, interrupted: false });
            }
            Caller::Gone | Caller::Cleanup => {}
        }
    }

    /// Handles `fired`.
    pub(crate) fn fire(&mut self, requests: &mut Requests, request: u64) {
        if let Some(step) = self.pending.remove(&request).filter(Pending::is_wanted) {
            self.next_attempt(requests, step);
        }
    }

    /// Starts the grace period of the current attempts, because the role has failed terminally.
    pub(crate) fn start_grace(&self) {
        for step in self.pending.values().filter(|step| !matches!(step.caller, Caller::Cleanup)) {
            step.interrupt(step.plan.options.grace());
        }
    }

    /// The runtime has ended the role's round. An attempt with a compensation runs on, and is undone if it succeeds.
    pub(crate) fn abandon(&mut self) {
        for abandon in self.pending.values_mut().filter_map(|step| step.abandon.take()) {
            let _ = abandon.send(());
        }
    }

    pub(crate) fn awaited(&self) -> usize {
        self.pending.values().filter(|step| step.is_wanted()).count()
    }

    /// Whether any step has an attempt ahead or in flight.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.values().any(|step| !step.backing_off || step.is_wanted())
    }

    fn next_attempt(&mut self, requests: &mut Requests, step: Pending) {
        let Plan { key, name, options, .. } = &*step.plan;
        let attempt = options.settles.unwrap_or(step.attempt.saturating_add(1));
        let request = requests.next_number();
        let forecast = self.forecast.as_mut().filter(|_| attempt == 1 && self.pending.is_empty());
        let foreseen = forecast.and_then(|it| it.take(requests.port.instance, request, &step.plan));
        let (post, body) = options.post.as_deref().filter(|_| foreseen.is_none()).cloned().unzip();
        let frame = ToAgent::Step {
            request,
            key: format!("{key}/{attempt}"),
            name: name.clone(),
            attempt,
            begin: !options.idempotent || options.undo.is_some(),
            compensates: options.compensates,
            grace_ms: options.grace().map(milliseconds),
            timeout_ms: options.timeout.map(milliseconds),
            call: CallInfo {
                digest: options.arguments.clone(),
                idempotent: options.idempotent,
                compensable: options.undo.is_some(),
                signature: options.signature.clone().filter(|_| attempt == 1),
                ahead: options.signature.is_some(),
                foreseen: foreseen.is_some(),
                post: post.map(Box::new),
                ledger: options.ledger.clone(),
            },
            preview: options.preview.clone().filter(|_| attempt == 1),
            limit: options.limits.clone(),
            backoff: options.retry.as_ref().map(Retry::backoff),
        };
        requests.port.write_with(frame, body.unwrap_or_default());
        match foreseen {
            Some(result) => self.foreseen = Some(result),
            None => self.forecast = None,
        }
        step.is_joined.send_replace(false);
        self.pending.insert(request, Pending { attempt, backing_off: false, ..step });
    }

    fn back_off(&mut self, requests: &mut Requests, step: Pending, ms: u64) {
        let key = format!("{}/{}/wait", step.plan.key, step.attempt);
        if ms == 0 {
            return self.next_attempt(requests, step);
        }
        let request = requests.send(|request| ToAgent::Sleep { request, key, ms, at: None, signature: None });
        self.pending.insert(request, Pending { backing_off: true, ..step });
    }
}
