//! Runs a role's function, and then its compensations if the session is cancelled or fails.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::context::Context;
use crate::error::{BoxError, Error, ErrorKind, Result, find, is_marked, is_terminal, summary};
use crate::frames::{Adopt, ToAgent, UndoMode};
use crate::instance::attempt::nested_limits;
use crate::instance::cancellation::Stage;
use crate::instance::matching::patches;
use crate::instance::plan::Plan;
use crate::instance::progress::Progress;
use crate::instance::{Instance, State, checkpoint, ledger, stop, upgrade};
use crate::panics;
use crate::payload::Payload;
use crate::role::Role;

/// A header has at most 1 MiB.
const ORDERS_PER_FRAME: usize = 10_000;

const RACE_WARNING: &str = "the role has waited for a Tokio timer, a task or I/O; that wait is not recorded, so a replay repeats it \
    and may take another course; use `ctx.sleep` or `ctx.timeout`, or wait inside a step";

/// What the agent sends before `start`.
#[derive(Default)]
pub(super) struct Past {
    pub(super) checkpoint: Option<Payload>,
    /// The outcomes of steps that the role does not replay.
    pub(super) adopted: Vec<(Adopt, Payload)>,
}

/// Returns the error with which the instance fails.
pub(super) async fn live(
    instance: Arc<Instance>,
    role: Option<Arc<Role>>,
    input: Payload,
    past: Past,
) -> Result<(), String> {
    let role = role.ok_or_else(|| format!("the app has no code for the role `{}`", instance.start.role))?;
    if let Some(settle) = &instance.start.ledger.settle {
        let plan = ledger::settling_step(settle, &instance.registry).map_err(|error| summary(&*error))?;
        // The agent aborts the instance instead of answering.
        return run_step(&instance, plan).await.map_err(|error| summary(&error));
    }
    instance.state().choices.are_guarded = role.is_nondeterministic;
    instance.state().requests.pauses_on_change = role.pauses_on_change;
    instance.state().setup.is_enabled = !role.may_diverge && !instance.start.stopping;
    instance.state().requests.child_priority = role.inherits_priority.then_some(instance.start.ledger.priority);
    let returned = panics::catch(play(&instance, &role, input, past)).await;
    instance.state().leave_prologue().map_err(|error| error.to_string())?;
    instance.send_checkpoint(&mut instance.state());
    end_calls(&instance, returned.as_ref().err()).await;
    instance.wait_for_stragglers().await;
    if returned.is_ok() {
        until(&instance, |state| !state.inbox.is_withdrawing()).await;
        instance.state().inbox.report_unread(&instance.port);
    }
    instance.threads.report();

    let cancelled = instance.state().cancelled.is_some();
    let has_crashed = instance.state().has_crashed;
    let (result, error) = match returned {
        Ok(result) => (result, None),
        Err(error) if is_terminal(&*error) => (Payload::default(), Some(summary(&*error))),
        Err(error) if has_crashed && !cancelled => return Err(summary(&*error)),
        // The error counts as a return, so that the compensations still run.
        Err(error) => {
            let is_cancellation = error.downcast_ref::<Error>().is_some_and(|it| it.kind() == ErrorKind::Cancelled);
            if !is_cancellation && !is_marked(&*error, ErrorKind::Cancelled) {
                instance.log("error", &summary(&*error));
            }
            (Payload::default(), None)
        }
    };
    if let Some(error) = &error {
        instance.log("error", error);
    }
    if !cancelled {
        let compensations = !instance.state().compensations.is_empty();
        instance.port.write_with(ToAgent::Done { compensations, error }, result);
        if !compensations {
            return Ok(());
        }
        until(&instance, |state| state.cancelled.is_some()).await;
    }
    compensate(&instance).await.map_err(|error| summary(&error))?;
    instance.port.write(ToAgent::Done { compensations: false, error: None });
    Ok(())
}

/// Runs the compensations in the order that the agent decides.
async fn compensate(instance: &Instance) -> Result<(), Error> {
    let compensations = std::mem::take(&mut instance.state().compensations);
    let orders: Vec<u64> = compensations.iter().map(|it| it.step.order).collect();
    let mut by_order: HashMap<u64, _> = orders.iter().copied().zip(compensations).collect();
    let mut parts = orders.chunks(ORDERS_PER_FRAME).peekable();
    while let Some(part) = parts.next() {
        instance.port.write(ToAgent::Compensable { orders: part.to_vec(), more: parts.peek().is_some() });
    }
    while !by_order.is_empty() {
        until(instance, |state| state.turn.is_some()).await;
        let turn = instance.state().turn.take();
        if let Some(compensation) = turn.and_then(|order| by_order.remove(&order)) {
            run_step(instance, compensation.plan()).await?;
        }
    }
    Ok(())
}

/// Ends the steps and children that outlive the role's function.
async fn end_calls(instance: &Instance, error: Option<&BoxError>) {
    let has_failed = error.is_some_and(|error| is_terminal(&**error));
    {
        let state = &mut *instance.state();
        state.has_crashed = error.is_some() && !has_failed && !state.is_stopping() && !instance.start.stopping;
        if let Some(error) = error.filter(|it| state.stop.is_cleaning_up && !is_marked(&***it, ErrorKind::Cancelled)) {
            let step = find::<Error>(&**error).and_then(|error| error.cleanup_step.as_deref());
            stop::list_failed_cleanup(&instance.port, step, summary(&**error));
        }
        instance.report_dropped(state);
        if has_failed {
            // The agent cannot apply the grace period, because it learns of the error only after the steps.
            state.steps.start_grace();
            instance.threads.advance(Stage::Stopping);
        }
        if state.rules.settles_calls && !state.has_crashed {
            state.steps.interrupt_abandoned();
            if error.is_some() || state.is_stopping() {
                let rules = instance.abandonment(state);
                state.children.abandon_all(false, rules, state.steps.grace_ms());
            }
        }
    }
    let has_settled = |state: &State| !state.steps.is_pending() && (state.has_crashed || !state.children.is_settling());
    until(instance, has_settled).await;
    // After `cancel`, the unreceived steps are compensated with all others.
    if error.is_none() && !instance.start.stopping && instance.compensate_unreceived().await.is_ok() {
        until(instance, has_settled).await;
    }
}

async fn play(instance: &Arc<Instance>, role: &Role, input: Payload, past: Past) -> Result<Payload> {
    let start = &instance.start;
    let is_first_run = start.incarnation == 1 && start.replay == 0 && past.checkpoint.is_none();
    let never_starts = start.stopping && is_first_run;
    if instance.registry.has_limits && start.replay == 0 && past.checkpoint.is_none() {
        instance.state().memos.put(nested_limits::MEMO, String::new(), true);
    }
    let checkpoint = past.checkpoint.map(|payload| checkpoint::decode(payload, &instance.registry)).transpose()?;
    let restored = checkpoint.and_then(|mut checkpoint| {
        // `dispatch` saves no state of the role unless it is given one.
        let has_state = checkpoint.position.dispatching.is_none() || !checkpoint.state.content_type.is_empty();
        let mut state = instance.state();
        state.now_ms = state.now_ms.min(checkpoint.position.now_ms.unwrap_or(u64::MAX));
        if crate::edition::writes_current_format() && !checkpoint.position.is_of_this_build() {
            patches::note_other_code(&mut state.memos);
        }
        state.decodings.is_rebuilt = Some(checkpoint.position.adapt_to_build());
        state.setup.restore(checkpoint.position.setup.take());
        state.requests.progress = Progress::restore(checkpoint.position);
        state.compensations = checkpoint.compensations;
        has_state.then_some(checkpoint.state)
    });
    for (step, outcome) in past.adopted {
        let compensations = &mut instance.state().compensations;
        if compensations.iter().all(|known| known.step.order != step.order) {
            compensations.push(instance.registry.adopt(step, outcome)?);
        }
    }
    upgrade::follow(instance, &mut instance.state());
    if never_starts || start.undo == Some(UndoMode::Only) {
        return Ok(Payload::default());
    }
    let context = Context {
        instance: Arc::clone(instance),
        restored,
        checkpoint_every: role.checkpoint_every,
        saves_every_round: role.saves_every_round,
    };
    let name = &start.role;
    let mut call = (role.function)(context, &input)
        .map_err(|error| Error::terminal(format!("the input of role `{name}` does not decode: {error}")))?;
    drop(input);
    // The copies of a voting role must send the same frames.
    let warns_of_races = !role.is_nondeterministic && start.replica.is_none();
    if !warns_of_races {
        instance.wakers.ignore_foreign();
    }
    let result = poll_fn(move |context| {
        if warns_of_races && instance.state().requests.is_raced {
            instance.warn_once(&mut instance.state(), RACE_WARNING);
        }
        if let ended @ Poll::Ready(_) = call.as_mut().poll(context) {
            return ended;
        }
        instance.state().stop.end_turn().map_or(Poll::Pending, |error| Poll::Ready(Err(error.into())))
    })
    .await?;
    if !role.returns_result {
        // An app that includes this role may take its value as the result.
        return Ok(result.unwrap_or_default());
    }
    Ok(result.map_err(|error| Error::terminal(format!("the result of role `{name}` cannot be saved: {error}")))?)
}

async fn run_step(instance: &Instance, plan: Plan) -> Result<(), Error> {
    let answer = {
        let state = &mut *instance.state();
        state.steps.begin(&mut state.requests, plan).1
    };
    instance.answer(answer).await?.map(drop)
}

/// Needs no waker, because the driver polls after every frame.
async fn until(instance: &Instance, condition: impl Fn(&State) -> bool) {
    poll_fn(|_| if condition(&instance.state()) { Poll::Ready(()) } else { Poll::Pending }).await;
}
